"""What an attempt stages through its context beside new tasks: kept values, a last checkpoint, events, released locks,
arrivals.

Law: an effect is data, complete in itself. It comes about with the result of its attempt, together with all others, or
not at all. What more an attempt may stage is a further member of `Effect`.
"""

from hashlib import blake2b
from typing import Annotated

import msgspec

from quorate.scheduling.model.barrier import (
    BarrierKind,
    BarrierStyle,
    BarrierTimeoutMs,
    OnDeath,
    Parties,
    Party,
    RetentionMs,
)
from quorate.scheduling.model.types import Count, Ms

CHECKSUM_BYTES = 16

PREVIOUS_VERSIONS_MAX = 100
COUNTER_MAX = (1 << 53) - 1
"""What JSON's readers agree on (RFC 8259, section 6)."""

ExpectedVersion = Count | None
"""The version a value must have: None whichever, 0 that there is none."""
Checksum = Annotated[bytes, msgspec.Meta(min_length=CHECKSUM_BYTES, max_length=CHECKSUM_BYTES)]


class PutValue(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="put"):
    """Keep `value` (JSON) under (namespace, key)."""

    namespace: str
    key: str
    value: bytes
    expect: ExpectedVersion = None
    ttl_ms: Ms = 0
    """By elapsed time; 0: until somebody deletes it."""
    session: str = ""
    """It goes when that session ends; "": it belongs to nobody."""
    keep_versions: Annotated[int, msgspec.Meta(ge=0, le=PREVIOUS_VERSIONS_MAX)] = 0
    """How many of its older contents are kept."""


class IncrementValue(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="add"):
    """Count: the whole number kept there, 0 if there is none, and `delta` more. What else was said of it stays."""

    namespace: str
    key: str
    delta: Annotated[int, msgspec.Meta(ge=-COUNTER_MAX, le=COUNTER_MAX)]


class DeleteValue(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="delete"):
    """Keep nothing under (namespace, key). That there was nothing is no error unless a version was expected."""

    namespace: str
    key: str
    expect: ExpectedVersion = None


class Checkpoint(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="checkpoint"):
    """How far the task has come: `state` (JSON) and its `checksum_of`."""

    state: bytes
    checksum: Checksum


class CustomEvent(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="remark"):
    """An event of the user's own for the timeline and the stream. `data`: JSON, "" for none."""

    name: str
    data: str = ""


class StagedRelease(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="let_go"):
    """Release what the attempt holds under this fence. That it holds it no more refuses everything."""

    kind: str
    """`lock`, `semaphore`, `election`."""
    namespace: str
    name: str
    fence: Count


class StagedArrival(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="attend"):
    """`party` arrives at a barrier, or counts a latch down. It counts whatever becomes of the attempt afterwards."""

    kind: BarrierKind
    namespace: str
    name: Annotated[str, msgspec.Meta(min_length=1, max_length=256)]
    party: Party
    parties: Parties
    timeout_ms: BarrierTimeoutMs
    on_death: OnDeath
    style: BarrierStyle
    retention_ms: RetentionMs


Effect = PutValue | DeleteValue | IncrementValue | Checkpoint | CustomEvent | StagedRelease | StagedArrival


class SavedCheckpoint(msgspec.Struct, array_like=True, gc=False):
    """A checkpoint as it is kept. Numbers rise from 1 over the life of a task."""

    number: Count
    attempt: Count
    fence: Count
    stamp: int
    state: bytes
    checksum: bytes
    rejected: str = ""
    """Why it is not to be begun from: `checksum`, or what a check of the user's said."""


def checksum_of(state: bytes) -> bytes:
    return blake2b(state, digest_size=CHECKSUM_BYTES, person=b"checkpoint").digest()
