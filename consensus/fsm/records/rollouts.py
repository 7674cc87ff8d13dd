"""Rollout records: scope, statistics for both variants, and change history.

Invariant: a record's size is bounded, however long the rollout lasts. Field order is the storage format, so only append
fields.
"""

import msgspec

from quorate.scheduling.model.breaker import BreakerRule, WindowBucket
from quorate.scheduling.model.rollout import RolloutKind, RolloutState, Share
from quorate.scheduling.model.task import Count, HlcTimestamp

MAX_HISTORY = 32


class VariantStats(msgspec.Struct, array_like=True, gc=False):
    """Attempt outcomes of the old or new variant while the rollout was in progress."""

    succeeded: Count = 0
    failed: Count = 0
    """Number of attempts that raised an error or timed out."""
    lost: Count = 0
    """Number of attempts lost because their peer failed, excluding failures of several peers at once."""
    run_ms: Count = 0
    """Total run time of the successful attempts."""
    slots: list[WindowBucket] = []
    """Recent success and failure counts in time buckets, used to decide on an automatic rollback."""


class RolloutStep(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One change to a rollout.

    `action` is `started`, `changed`, `promoted` or `rolled_back`. `principal` is empty for automatic or unauthenticated
    changes.
    """

    stamp: HlcTimestamp
    action: str
    principal: str
    detail: str


class RolloutRecord(msgspec.Struct, array_like=True, gc=False):
    name: str
    kind: RolloutKind
    old: str
    new: str
    share: Share
    namespaces: tuple[str, ...] = ()
    peers: tuple[str, ...] = ()
    rule: BreakerRule | None = None
    state: RolloutState = "in_progress"
    old_stats: VariantStats = msgspec.field(default_factory=VariantStats)
    new_stats: VariantStats = msgspec.field(default_factory=VariantStats)
    history: list[RolloutStep] = []
    """The last `MAX_HISTORY` changes, oldest first."""
    steps: Count = 0
    """Total number of changes."""
