"""The format of a log entry and of the operations in it."""

from typing import Annotated

import msgspec

from quorate.consensus.protocol.bounds import Index, Level
from quorate.scheduling.model.task import Count, HlcTimestamp, Ms, TaskId
from quorate.scheduling.model.types import FencingToken

MAX_EXPIRED_CLIENTS = 500
"""The maximum number of client sessions that one log entry expires. It is half of the housekeeping budget."""


class LogStruct(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The base of commands and their parts. Unknown fields are rejected, so a command is never partly understood."""


class SessionCommand(LogStruct, frozen=True):
    """A command for the session of one process of a peer."""

    peer: str
    incarnation: Count


class AttemptCommand(LogStruct, frozen=True):
    """A command for the attempt that has the fencing token `fence`."""

    task: TaskId
    fence: FencingToken


class Op(LogStruct, frozen=True):
    """An operation: an encoded command with a unique ID, by which the state machine detects resent duplicates.

    `floor` is the lowest operation number for which the proposing peer still awaits an outcome. The state machine can
    discard the outcomes of that peer's earlier operations.
    """

    peer: str
    incarnation: Count
    number: Count
    floor: Count
    command: bytes


class SessionRef(LogStruct, frozen=True):
    """A session as it was last opened. The reference does not match a session that has been opened again since."""

    id: str
    opened_index: Index


class Silence(LogStruct, frozen=True):
    """A client session that has missed a keepalive, with the rest of its TTL."""

    session: SessionRef
    left_ms: Ms


class Expiry(LogStruct, frozen=True):
    """The sessions whose keepalives have stopped. This is not a command, so only the leader can put it in the log."""

    peer: SessionRef | None = None
    clients: Annotated[tuple[SessionRef, ...], msgspec.Meta(max_length=MAX_EXPIRED_CLIENTS)] = ()
    silent: Annotated[tuple[Silence, ...], msgspec.Meta(max_length=MAX_EXPIRED_CLIENTS)] = ()
    revoked: Annotated[tuple[Count, ...], msgspec.Meta(max_length=MAX_EXPIRED_CLIENTS)] = ()
    """The tickets of the revoked holders whose lease has ended although they still renew their sessions."""


class ClockAdjustments(LogStruct, frozen=True, gc=False):
    """The offsets that derive the cluster's age and its scheduling time from the timestamps of a log entry."""

    downtime_ms: Ms = 0
    """The total time without a leader. The cluster's age is its monotonic time plus this value."""
    unconfirmed_ms: Ms = 0
    """The part of the downtime that rests on a clock that may yet be corrected. It deletes nothing from disk."""
    revoked_ms: Ms = 0
    """The part of the downtime that a correction has disproved. Retention does not count it."""
    setback_ms: Ms = 0
    """How far the hosts' clocks, and with them the scheduling time, are behind the entry's timestamp."""


NO_ADJUSTMENTS = ClockAdjustments()


class LogEntry(LogStruct, frozen=True):
    """A batch of operations with two timestamps.

    `elapsed` is the cluster's monotonic time, and `stamp` is a hybrid logical clock timestamp.
    """

    elapsed: Ms
    stamp: HlcTimestamp
    first_of_term: bool
    ops: list[msgspec.Raw]
    expiry: Expiry | None = None
    adjustments: ClockAdjustments = NO_ADJUSTMENTS
    initial_level: Level = 0
    """In the first entry of a new cluster, the feature level at which it starts."""


class RecoveryEntry(LogStruct, frozen=True, tag="recovery"):
    """The log entry with which `quorate recover` or a restore starts a new cluster at the Unix time `wall_ms`.

    It is written to the data directory of a stopped peer. It is not a command, so no peer can propose it.
    """

    wall_ms: Ms


class IdempotentCommand(LogStruct, frozen=True, tag="idempotent"):
    """Apply the encoded `command` at most once per key. A repeat returns the first result.

    Reusing the key for a different command is rejected with `key_reused`. Rejections are not recorded, because they
    change nothing.
    """

    key: Annotated[str, msgspec.Meta(min_length=1, max_length=512)]
    command: bytes
    recipient: tuple[Annotated[str, msgspec.Meta(min_length=1, max_length=512)], TaskId] | None = None
    """If the request named its task by an address, a second key, and the task to record under it for a repetition."""
    lookup_index: Index = 0
    """The log index at which the history did not have the key. The peer fills it in, as for `Submit`."""


def scope_key(principal: str, key: str) -> str:
    """Prefix an idempotency key with its principal. The result is unambiguous, because a principal has no spaces."""
    return f"{principal} {key}"
