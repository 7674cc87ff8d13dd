"""What is asked of those who wait until all are there: at a barrier, for a latch."""

from typing import Annotated, Literal

import msgspec

from quorate.consensus.protocol.commands.coordination import Key, Name, Text
from quorate.scheduling.model.barrier import (
    DEFAULT_RETENTION_MS,
    BarrierKind,
    BarrierStyle,
    BarrierTimeoutMs,
    OnDeath,
    Parties,
    Party,
    RetentionMs,
)

OptionalLeaseId = Annotated[str, msgspec.Meta(max_length=64)]
"""As `Life`, or "": it counts until the round is over, whatever becomes of who sent it."""


class Arrive(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="arrive"):
    """`party` is there. Whoever comes first says what the round is like; the others say the same.

    `key` names the arrival: the same again is the same arrival, for ever. Done value: the number of the round, and its
    state and detail as `Round` has them.
    """

    kind: BarrierKind
    namespace: Text
    name: Name
    party: Party
    key: Key
    lease: OptionalLeaseId
    parties: Parties
    timeout_ms: BarrierTimeoutMs
    """If not all are there by then, none passes. Of several the shortest counts."""
    on_death: OnDeath = "break"
    style: BarrierStyle = "again"
    retention_ms: RetentionMs = DEFAULT_RETENTION_MS
    principal: Text = ""


class Depart(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="depart"):
    """`party`, which has passed a double barrier, is ready to leave. `key` and done value as of `Arrive`. One that
    still waits for the others waits no more, and that is to them as if it had died."""

    namespace: Text
    name: Name
    party: Party
    key: Key
    timeout_ms: BarrierTimeoutMs


class CreateLatch(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="expect"):
    """There is a latch from now on, if there was none: somebody may wait before anybody has counted down."""

    namespace: Text
    name: Name
    parties: Parties
    timeout_ms: BarrierTimeoutMs
    retention_ms: RetentionMs = DEFAULT_RETENTION_MS
    principal: Text = ""


class ResolveBarrier(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="settle"):
    """A person ends the waiting: those who are there pass without the others, or none does. What had passed once for
    all is forgotten, so that the name can be used again."""

    kind: BarrierKind
    namespace: Text
    name: Name
    outcome: Literal["passed", "broken"]
    reason: Text
    principal: Text
