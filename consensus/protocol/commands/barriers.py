"""Commands for barriers and latches."""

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
"""The lease that a barrier arrival is tied to, or "" if the arrival should count even after its client dies."""


class Arrive(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="arrive"):
    """Record that `party` has arrived at a barrier or latch.

    The first arrival sets the parameters of the barrier's current generation (round), and later arrivals must match
    them. `key` is an idempotency key. Result: the generation's number, state and detail.
    """

    kind: BarrierKind
    namespace: Text
    name: Name
    party: Party
    key: Key
    lease: OptionalLeaseId
    parties: Parties
    timeout_ms: BarrierTimeoutMs
    """The time within which all parties must arrive. The shortest timeout of any party applies."""
    on_death: OnDeath = "break"
    style: BarrierStyle = "cyclic"
    retention_ms: RetentionMs = DEFAULT_RETENTION_MS
    principal: Text = ""


class Depart(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="depart"):
    """Record that the participant `party` is ready to leave a double barrier, which synchronizes entry and exit.

    A participant that departs while it is still waiting to enter is treated as failed. `key` is an idempotency key.
    Result: the number, state and detail message of the barrier's current round.
    """

    namespace: Text
    name: Name
    party: Party
    key: Key
    timeout_ms: BarrierTimeoutMs


class CreateLatch(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="create_latch"):
    """Create a latch if it does not exist, so that clients can wait before the first count-down."""

    namespace: Text
    name: Name
    parties: Parties
    timeout_ms: BarrierTimeoutMs
    retention_ms: RetentionMs = DEFAULT_RETENTION_MS
    principal: Text = ""


class ResolveBarrier(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="resolve_barrier"):
    """Force a barrier or latch to release its waiters, either successfully or with an error.

    If a single-use barrier has already released its waiters, this command instead resets it for reuse.
    """

    kind: BarrierKind
    namespace: Text
    name: Name
    outcome: Literal["passed", "broken"]
    reason: Text
    principal: Text
