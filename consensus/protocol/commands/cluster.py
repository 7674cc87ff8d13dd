"""What the cluster may say in its log.

What `apply` enforces, as data in the log.
"""

from typing import Annotated

import msgspec

from quorate.scheduling.model.breaker import DEFAULT_PEER_RULE, BreakerRule


class RaiseLevel(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="level"):
    """From here on everything up to this feature level (`levels.py`) may be in the log. It never falls.

    Done value: the level that holds then.
    """

    to: Annotated[int, msgspec.Meta(ge=1, le=1_000_000)]


Limit = Annotated[int, msgspec.Meta(ge=0, le=1 << 46)]


class Limits(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """What `apply` enforces; data, never read from a peer's own file while applying."""

    live_tasks: Limit = 1_000_000
    live_bytes: Limit = 1 << 30
    """Arguments and kept results of live tasks and stubs."""
    poison_limit: Annotated[int, msgspec.Meta(ge=1, le=1_000_000)] = 5
    history_rows: Limit = 1_000_000
    history_ms: Limit = 7 * 24 * 3600 * 1000
    attempt_grace_ms: Limit = 5_000
    """An attempt whose own peer has not ended it this long after its timeout is taken away from it."""
    value_bytes: Limit = 256 * 1024
    """Of one kept value."""
    value_keys: Limit = 100_000
    """Kept values of one namespace."""
    values_bytes: Limit = 256 << 20
    """All kept values together, with their keys."""
    checkpoint_bytes: Limit = 256 * 1024
    checkpoints_kept: Annotated[int, msgspec.Meta(ge=1, le=100)] = 3
    """Of one task: the last so many."""
    checkpoints_bytes: Limit = 256 << 20
    """All checkpoints together."""
    handler_breaker: BreakerRule | None = None
    """Of handlers that declare none; None: they have no breaker."""
    peer_breaker: BreakerRule | None = DEFAULT_PEER_RULE


class SetLimits(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="configure"):
    limits: Limits
