"""Commands for cluster-wide settings: the feature level and resource limits."""

from typing import Annotated

import msgspec

from quorate.scheduling.model.breaker import DEFAULT_PEER_RULE, BreakerRule


class RaiseLevel(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="level"):
    """Raise the cluster's feature level (see `protocol/levels.py`). It never decreases. Result: the new level."""

    to: Annotated[int, msgspec.Meta(ge=1, le=1_000_000)]


Limit = Annotated[int, msgspec.Meta(ge=0, le=1 << 46)]


class Limits(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The limits that the state machine enforces. They are replicated, so `apply` never reads local configuration."""

    live_tasks: Limit = 1_000_000
    live_bytes: Limit = 1 << 30
    """The maximum total size of the task arguments and results in the replicated state.

    This covers unfinished tasks and tasks that finished recently.
    """
    poison_limit: Annotated[int, msgspec.Meta(ge=1, le=1_000_000)] = 5
    history_rows: Limit = 1_000_000
    history_ms: Limit = 7 * 24 * 3600 * 1000
    attempt_grace_ms: Limit = 5_000
    """How long the cluster waits for a peer to end a timed-out attempt before it revokes the attempt itself."""
    kv_value_bytes: Limit = 256 * 1024
    """The maximum size of one value in the key-value store."""
    kv_keys: Limit = 100_000
    """The maximum number of keys per namespace."""
    kv_total_bytes: Limit = 256 << 20
    """The maximum total size of all keys and values in the key-value store."""
    checkpoint_bytes: Limit = 64 << 20
    checkpoints_per_task: Annotated[int, msgspec.Meta(ge=1, le=100)] = 3
    """The number of checkpoints retained per task."""
    checkpoint_total_bytes: Limit = 256 << 20
    """The maximum total size of all task checkpoints."""
    handler_breaker: BreakerRule | None = None
    """The circuit breaker settings for handlers that do not declare their own, or None for no default breaker."""
    peer_breaker: BreakerRule | None = DEFAULT_PEER_RULE
    history_bytes: Limit = 1 << 30
    """The maximum disk space of the task history on each peer."""
    tombstone_bytes: Limit = 16 << 20
    """The total payload of recently finished tasks above which the oldest leave the replicated state early."""
    journal_entries: Annotated[int, msgspec.Meta(ge=1, le=1 << 46)] = 20_000
    """The length at which the journal of a workflow accepts no more calls and signals."""
    journal_bytes: Annotated[int, msgspec.Meta(ge=1, le=1 << 46)] = 16 << 20
    """The size at which the journal of a workflow accepts no more calls and signals."""
    blob_bytes: Limit = 16 << 30
    """The maximum total size of the large values, of which every voter has a copy."""


class SetLimits(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="set_limits"):
    limits: Limits
