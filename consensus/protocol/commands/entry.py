"""The format of a log entry and of the operations in it."""

import msgspec

from quorate.scheduling.model.task import Count, HlcTimestamp, Ms


class Op(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """An operation: an encoded command with a unique ID, by which the state machine detects resent duplicates.

    `floor` is the lowest operation number for which the proposing peer still awaits an outcome. The state machine can
    discard the outcomes of that peer's earlier operations.
    """

    peer: str
    incarnation: Count
    number: Count
    floor: Count
    command: bytes


class LogEntry(msgspec.Struct, frozen=True, array_like=True):
    """A batch of operations with two timestamps.

    `elapsed` is the cluster's monotonic time, and `stamp` is a hybrid logical clock timestamp.
    """

    elapsed: Ms
    stamp: HlcTimestamp
    first_of_term: bool
    ops: list[msgspec.Raw]


class RecoveryEntry(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="recovery"):
    """The log entry with which `quorate recover` or a restore starts a new cluster at the Unix time `wall_ms`.

    It is written to the data directory of a stopped peer. It is not a command, so no peer can propose it.
    """

    wall_ms: Ms
