"""The rule of a circuit breaker, and its window of counts.

Law: a pure function of what ended when. Time is counted in elapsed milliseconds, in `SLOTS` slots of the window: what
ended in a slot that lies a whole window back no longer counts. (The pattern: M. Nygard, "Release It!", 2007, ch. 5.)
"""

from typing import Annotated, NamedTuple

import msgspec

WINDOW_BUCKETS = 10
"""A count is right to a tenth of the window, and a breaker's record stays small."""

Failures = Annotated[int, msgspec.Meta(ge=1, le=1_000_000)]
Percent = Annotated[int, msgspec.Meta(ge=1, le=100)]
WindowMs = Annotated[int, msgspec.Meta(ge=100, le=24 * 3600 * 1000)]
OpenMs = Annotated[int, msgspec.Meta(ge=100, le=24 * 3600 * 1000)]
Probes = Annotated[int, msgspec.Meta(ge=1, le=100)]


class BreakerRule(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """When a breaker opens: at so many failures in the window that are so great a share of what ended in it. How long
    it stays open, and how many probes must then succeed before it closes."""

    failures: Failures = 5
    percent: Percent = 50
    window_ms: WindowMs = 60_000
    open_ms: OpenMs = 30_000
    probes: Probes = 1


DEFAULT_PEER_RULE = BreakerRule(failures=20, percent=80)
"""Of peers, unless the cluster file says otherwise: whatever one peer runs fails, while the others succeed."""


class WindowBucket(msgspec.Struct, array_like=True, gc=False):
    """What ended in one tenth of the window. `number`: elapsed ms // (window / SLOTS)."""

    number: int
    succeeded: int = 0
    failed: int = 0


class WindowTotals(NamedTuple):
    succeeded: int
    failed: int


def bucket_number(rule: BreakerRule, elapsed: int) -> int:
    return elapsed * WINDOW_BUCKETS // rule.window_ms


def record_outcomes(slots: list[WindowBucket], rule: BreakerRule, elapsed: int, succeeded: int, failed: int) -> None:
    """Add to the window, in place; what lies a window back goes."""
    number = bucket_number(rule, elapsed)
    if not slots or slots[-1].number != number:
        drop_expired_buckets(slots, number)
        slots.append(WindowBucket(number))
    latest = slots[-1]
    latest.succeeded += succeeded
    latest.failed += failed


def drop_expired_buckets(slots: list[WindowBucket], number: int) -> None:
    while slots and slots[0].number <= number - WINDOW_BUCKETS:
        del slots[0]


def window_totals(slots: list[WindowBucket], rule: BreakerRule, elapsed: int) -> WindowTotals:
    since = bucket_number(rule, elapsed) - WINDOW_BUCKETS
    kept = [slot for slot in slots if slot.number > since]
    return WindowTotals(sum([slot.succeeded for slot in kept]), sum([slot.failed for slot in kept]))


def should_trip(rule: BreakerRule, counted: WindowTotals) -> bool:
    total = counted.succeeded + counted.failed
    return counted.failed >= rule.failures and counted.failed * 100 >= rule.percent * total
