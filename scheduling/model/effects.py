"""Side effects that a handler can stage, which means that they are applied only if its attempt succeeds.

They are key-value writes, a checkpoint, events, lock releases and barrier arrivals.

Invariant: a side effect is self-contained data. All side effects of an attempt commit atomically with its result. To
add a new kind, extend the `Effect` union.
"""

import re
from hashlib import blake2b
from typing import Annotated

import msgspec

from quorate.scheduling.model.limits import (
    BarrierStyle,
    BarrierTimeoutMs,
    OnDeath,
    Parties,
    Party,
    RetentionMs,
)
from quorate.scheduling.model.types import Count, FencingToken, HlcTimestamp, KvVersion, Ms

CHECKSUM_BYTES = 16
ATOMIC_MAX = 10_000
"""The number of tasks, and of other side effects, that can commit in one command with the result of an attempt."""
ATOMIC_MAX_BYTES = 4 * 1024 * 1024
"""The encoded size of the side effects that can commit in one command with the result of an attempt."""
EXCEEDED_LIMITS = frozenset({"too_large", "value_too_large", "quota_burst"})
"""The rejections of side effects that exceed a limit by themselves, so that a retry would be rejected too."""

KEY_PATTERN = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.:-]{0,199}", re.ASCII)
KEY_DESCRIPTION = "1 to 200 letters, digits, `_`, `.`, `:` and `-`, beginning with a letter, digit or `_`"
COUNTER_MAX = (1 << 53) - 1
"""The largest integer that all JSON parsers represent exactly (RFC 8259, section 6)."""

ExpectedVersion = KvVersion | None
"""The precondition of a conditional write. None accepts any version, and 0 requires that the key does not exist."""
Checksum = Annotated[bytes, msgspec.Meta(min_length=CHECKSUM_BYTES, max_length=CHECKSUM_BYTES)]


class PutValue(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="put"):
    """Store the JSON `value` under a key."""

    namespace: str
    key: str
    value: bytes
    expect: ExpectedVersion = None
    ttl_ms: Ms = 0
    """Time to live, in cluster monotonic time. 0 means that the entry does not expire."""
    session: str = ""
    """The owning session, if any. The entry is deleted when that session ends."""


class IncrementValue(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="increment"):
    """Add `delta` to the integer under a key, keeping the key's TTL and owner. A missing key counts as 0."""

    namespace: str
    key: str
    delta: Annotated[int, msgspec.Meta(ge=-COUNTER_MAX, le=COUNTER_MAX)]


class DeleteValue(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="delete"):
    """Delete a key. A missing key is an error only if `expect` names a version."""

    namespace: str
    key: str
    expect: ExpectedVersion = None


class Checkpoint(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="checkpoint"):
    """A task's progress, as JSON `state` with its checksum."""

    state: bytes
    checksum: Checksum


class CustomEvent(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="event"):
    """An application-defined event for the task's timeline and the event stream. `data` is JSON or empty."""

    name: str
    data: str = ""


class StagedRelease(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="staged_release"):
    """Release the lock with this fencing token when the attempt's result is committed.

    If the attempt no longer holds the lock, its result and all its side effects are rejected.
    """

    kind: str
    """The kind of primitive: `lock`, `semaphore` or `election`."""
    namespace: str
    name: str
    fence: FencingToken


class StagedArrival(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="staged_arrival"):
    """Arrive at a barrier when the attempt's result is committed.

    The arrival is not tied to the attempt's lease, so it still counts after the attempt has ended.
    """

    namespace: str
    name: Annotated[str, msgspec.Meta(min_length=1, max_length=256)]
    party: Party
    parties: Parties
    timeout_ms: BarrierTimeoutMs
    on_death: OnDeath
    style: BarrierStyle
    retention_ms: RetentionMs


Effect = PutValue | DeleteValue | IncrementValue | Checkpoint | CustomEvent | StagedRelease | StagedArrival


class SavedCheckpoint(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """A stored checkpoint. The checkpoints of a task are numbered from 1."""

    number: Count
    attempt: Count
    fence: FencingToken
    stamp: HlcTimestamp
    state: bytes
    checksum: bytes
    rejected: str = ""
    """Why this checkpoint cannot be restored, or "" if it can.

    The value is `checksum` if the data is corrupt, or else the message from the handler's checkpoint validation.
    """


def checksum_of(state: bytes) -> bytes:
    return blake2b(state, digest_size=CHECKSUM_BYTES, person=b"checkpoint").digest()
