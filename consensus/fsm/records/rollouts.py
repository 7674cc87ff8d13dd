"""What the state remembers of a rollout: who gets the new, how both have done, and who decided what when.

Law: bounded, however long it lasts. Field order is the storage format: append only.
"""

import msgspec

from quorate.scheduling.model.breaker import BreakerRule, WindowBucket
from quorate.scheduling.model.rollout import RolloutKind, RolloutState, Share
from quorate.scheduling.model.task import Count, HlcTimestamp

MAX_HISTORY = 32


class VariantStats(msgspec.Struct, array_like=True, gc=False):
    """How attempts with the old, or with the new, have ended while it was under way."""

    succeeded: Count = 0
    failed: Count = 0
    """With an error of the handler, or out of time."""
    lost: Count = 0
    """With their peer, when no other died with it."""
    run_ms: Count = 0
    """Of those that succeeded, all together."""
    slots: list[WindowBucket] = []
    """Of the window of the rule."""


class RolloutStep(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """did: `started`, `changed`, `promoted`, `rolled_back`. principal: "" if the rule did it, or nobody logged in."""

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
    state: RolloutState = "under_way"
    old_stats: VariantStats = msgspec.field(default_factory=VariantStats)
    new_stats: VariantStats = msgspec.field(default_factory=VariantStats)
    history: list[RolloutStep] = []
    """The last `STEPS_KEPT`, oldest first."""
    steps: Count = 0
    """So far."""
