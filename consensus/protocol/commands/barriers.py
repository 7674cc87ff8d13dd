"""Commands for barriers."""

from typing import Annotated, Literal

import msgspec

from quorate.consensus.protocol.commands.coordination import Key, Name, Text
from quorate.scheduling.model.barrier import (
    DEFAULT_RETENTION_MS,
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
    """Record that `party` has arrived at a barrier.

    The first arrival sets the parameters of the barrier's current generation (round), and later arrivals must match
    them. `key` is an idempotency key. Result: the generation's number, state and detail.
    """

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


class ResolveBarrier(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="resolve_barrier"):
    """Force a barrier to release its waiters, either successfully or with an error.

    If a single-use barrier has already released its waiters, this command instead resets it for reuse.
    """

    namespace: Text
    name: Name
    outcome: Literal["passed", "broken"]
    reason: Text
    principal: Text
