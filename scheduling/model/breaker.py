"""Circuit breaker thresholds and the sliding window that counts attempt outcomes.

The window is measured in cluster monotonic time and divided into `WINDOW_BUCKETS` buckets. Buckets older than one
window no longer count. See M. Nygard, "Release It!", 2007, chapter 5.
"""

from datetime import timedelta
from itertools import dropwhile
from typing import TYPE_CHECKING, Annotated, NamedTuple

import msgspec

from quorate.scheduling.model.types import Count

WINDOW_BUCKETS = 10
"""Ten buckets keep a breaker's record small and its counts accurate to a tenth of the window."""

Failures = Annotated[int, msgspec.Meta(ge=1, le=1_000_000, description="a whole number from 1 to 1,000,000")]
Percent = Annotated[int, msgspec.Meta(ge=1, le=100, description="a whole number from 1 to 100")]
DurationMs = Annotated[int, msgspec.Meta(ge=100, le=24 * 3600 * 1000)]
Probes = Annotated[int, msgspec.Meta(ge=1, le=100, description="a whole number from 1 to 100")]


class BreakerRule(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """The thresholds of a circuit breaker. The breaker opens when both `failures` and `percent` are reached.

    Attributes:
        failures: Minimum number of failed attempts within the window.
        percent: Minimum percentage of failed attempts within the window.
        window_ms: Length of the sliding window, in milliseconds or as a `timedelta`.
        open_ms: Milliseconds (or a `timedelta`) that the breaker stays open before it allows probe attempts.
        probes: Number of probe attempts that must succeed for the breaker to close.
    """

    failures: Failures = 5
    percent: Percent = 50
    window_ms: DurationMs = 60_000
    open_ms: DurationMs = 30_000
    probes: Probes = 1

    if TYPE_CHECKING:

        def __init__(
            self,
            failures: int = 5,
            percent: int = 50,
            window_ms: int | timedelta = 60_000,
            open_ms: int | timedelta = 30_000,
            probes: int = 1,
        ) -> None: ...

    def __post_init__(self) -> None:
        for name in ("window_ms", "open_ms"):
            if isinstance(duration := getattr(self, name), timedelta):
                msgspec.structs.force_setattr(self, name, round(duration.total_seconds() * 1000))


DEFAULT_PEER_RULE = BreakerRule(failures=20, percent=80)
"""The default thresholds of per-peer breakers, which detect a peer whose attempts fail while other peers succeed."""


class WindowBucket(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """Outcome counts for one tenth of the window. `number` counts such tenths since the cluster's start."""

    number: Count
    succeeded: Count = 0
    failed: Count = 0


class WindowTotals(NamedTuple):
    succeeded: int
    failed: int


def record_outcomes(buckets: list[WindowBucket], rule: BreakerRule, elapsed: int, succeeded: int, failed: int) -> None:
    """Add outcomes to the window in place, and drop expired buckets."""
    number = elapsed * WINDOW_BUCKETS // rule.window_ms
    if not buckets or buckets[-1].number != number:
        buckets[:] = dropwhile(lambda bucket: bucket.number <= number - WINDOW_BUCKETS, buckets)
        buckets.append(WindowBucket(number))
    buckets[-1].succeeded += succeeded
    buckets[-1].failed += failed


def window_totals(buckets: list[WindowBucket], rule: BreakerRule, elapsed: int) -> WindowTotals:
    since = elapsed * WINDOW_BUCKETS // rule.window_ms - WINDOW_BUCKETS
    recent = [bucket for bucket in buckets if bucket.number > since]
    return WindowTotals(sum([bucket.succeeded for bucket in recent]), sum([bucket.failed for bucket in recent]))


def should_trip(rule: BreakerRule, totals: WindowTotals) -> bool:
    total = totals.succeeded + totals.failed
    return totals.failed >= rule.failures and totals.failed * 100 >= rule.percent * total


Breaker = BreakerRule
"""The public name of the rule."""
