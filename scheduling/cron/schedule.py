"""Schedule specifications, also from declarations in code, and the catch-up rules that decide which occurrence fires.

Invariant: each occurrence is decided once, oldest first. The leader proposes the result of `decide`, and the state
machine accepts it only if that occurrence is still the next one.
"""

from bisect import bisect_left
from datetime import tzinfo
from fractions import Fraction
from itertools import chain, islice, pairwise, takewhile
from typing import Annotated, Final, NamedTuple

import msgspec

from quorate.scheduling.cron.calendar import Interval, ScheduleRule, next_ms, occurrences
from quorate.scheduling.model.configs import NAME_CHARS_MAX, ConfigOverride
from quorate.scheduling.model.declaration import ClusterDefaults, Declaration
from quorate.scheduling.model.islands import EMPTY_PARTITION_RULE, resolve_partition_options
from quorate.scheduling.model.options import PriorityOffset
from quorate.scheduling.model.schedules import DECLARED_SCHEDULE_PRINCIPAL, CatchUp, NamePart, Overlap
from quorate.scheduling.model.task import Ms, NewTask, TaskId, TaskOptions

MISFIRE_GRACE_MS: Final = 60_000
"""An occurrence can fire this late without counting as missed, so elections and restarts skip nothing."""
MAX_MISSED_COUNT: Final = 1_000
"""Maximum number of missed occurrences counted in one decision."""
MAX_CATCH_UP: Final = 10_080
"""Maximum number of occurrences in a catch-up window: one per minute for a week."""
MAX_FIRED_SPANS: Final = 8
MAX_CLOCK_ERROR_MS: Final = 10_000
"""A first occurrence that a peer has computed from a time this far from the cluster's is not used."""

FiredSpan = tuple[Ms, Ms]
"""The first and last of a series of occurrences that have fired."""


class ScheduleSpec(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The definition of a schedule."""

    rule: Annotated[str, msgspec.Meta(max_length=200)]
    zone: Annotated[str, msgspec.Meta(max_length=64)]
    task: NewTask
    """The task template. Each occurrence gets its own task ID and times."""
    jitter_ms: Ms = 0
    """Maximum pseudo-random delay between an occurrence and the start of its task."""
    overlap: Overlap = "skip"
    """What to do if the task of an earlier occurrence has not finished."""
    catch_up: CatchUp = "last"
    """Which missed occurrences to run after an outage."""
    window_ms: Ms | None = None
    """Missed occurrences older than this are never run. With None, only `MAX_CATCH_UP` limits `catch_up="all"`."""
    deadline_after_ms: Ms = 0
    """The deadline of each task, relative to its occurrence. 0 means no deadline."""
    inherits_retry: bool = False
    """Whether the namespace's default retry policy, if it has one, replaces that of the template."""
    config: Annotated[str, msgspec.Meta(max_length=NAME_CHARS_MAX)] = ""
    """Name of the task config whose current version is applied to the template at each occurrence."""
    overrides: tuple[ConfigOverride, ...] = ()
    """Options of the template that take precedence over the task config."""


class QueuedOccurrence(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """An occurrence that waits for an earlier task to finish. `occurrence_ms` is 0 for a manual trigger."""

    occurrence_ms: Ms
    task: TaskId
    not_before_ms: Ms
    priority_offset_ms: PriorityOffset | None = None


class FireDecision(NamedTuple):
    """The result of evaluating a schedule that is due."""

    fires_ms: int
    """The occurrence to fire, or 0 for none."""
    next_ms: int
    """The next occurrence to evaluate, or 0 if the schedule has no more."""
    missed: int
    """Number of skipped occurrences, capped at `MAX_MISSED_COUNT`."""


def decide(spec: ScheduleSpec, rule: ScheduleRule, zone: tzinfo, due_ms: int, now_ms: int) -> FireDecision:
    """Decide which occurrence of a schedule fires now.

    `due_ms` is the time of the oldest occurrence that has been neither fired nor skipped, and it must not be after
    `now_ms`.
    """
    if due_ms >= now_ms - MISFIRE_GRACE_MS:
        return _fire(rule, zone, due_ms, due_ms)
    oldest_ms = 0 if spec.window_ms is None else now_ms - spec.window_ms
    if spec.catch_up == "last":
        last_ms = _last_due(rule, zone, due_ms, now_ms)
        if last_ms >= min(oldest_ms, now_ms - MISFIRE_GRACE_MS):
            return _fire(rule, zone, due_ms, last_ms)
        return _skip_until(rule, zone, due_ms, last_ms + 1)
    if spec.catch_up == "all":
        if spec.window_ms is None:
            oldest_ms = now_ms - MAX_CATCH_UP * _shortest_interval_ms(rule)
        if due_ms >= oldest_ms:
            return _fire(rule, zone, due_ms, due_ms)
        return _skip_until(rule, zone, due_ms, min(oldest_ms, now_ms - MISFIRE_GRACE_MS))
    return _skip_until(rule, zone, due_ms, now_ms - MISFIRE_GRACE_MS)


def fits_window(rule: ScheduleRule, window_ms: int | None) -> bool:
    """Return whether a catch-up window contains at most `MAX_CATCH_UP` occurrences."""
    return window_ms is None or window_ms // _shortest_interval_ms(rule) <= MAX_CATCH_UP


def _shortest_interval_ms(rule: ScheduleRule) -> int:
    return rule.every_s * 1000 if isinstance(rule, Interval) else 60_000


def fired_until_ms(spans: list[FiredSpan], at_ms: int) -> int:
    """Return the end of the span that contains `at_ms`, or 0 if an occurrence at that time cannot have fired."""
    return next((last for first, last in spans if first <= at_ms <= last), 0)


def add_fired(spans: list[FiredSpan], at_ms: int) -> list[FiredSpan]:
    """Return at most `MAX_FIRED_SPANS` spans that also contain `at_ms`, which must lie outside `spans`.

    The gap that is shortest for its distance from `at_ms` is closed. The gap that a wrong clock has just jumped across
    thus stays open, and its occurrences can fire after the clock is corrected.
    """
    spans = sorted([*spans, (at_ms, at_ms)])
    if len(spans) > MAX_FIRED_SPANS:
        gaps = [(before[1], after[0]) for before, after in pairwise(spans)]
        weights = [Fraction(end - start, max(end - at_ms, at_ms - start, 1)) for start, end in gaps]
        at = weights.index(min(weights))
        spans[at : at + 2] = [(spans[at][0], spans[at + 1][1])]
    return spans


def _fire(rule: ScheduleRule, zone: tzinfo, due_ms: int, fires_ms: int) -> FireDecision:
    return FireDecision(fires_ms, next_ms(rule, zone, fires_ms) or 0, _count_occurrences(rule, zone, due_ms, fires_ms))


def _skip_until(rule: ScheduleRule, zone: tzinfo, due_ms: int, until_ms: int) -> FireDecision:
    """Skip every occurrence before `until_ms`."""
    return FireDecision(0, next_ms(rule, zone, until_ms - 1) or 0, _count_occurrences(rule, zone, due_ms, until_ms))


def _count_occurrences(rule: ScheduleRule, zone: tzinfo, due_ms: int, before_ms: int) -> int:
    """Count the occurrences in the interval [`due_ms`, `before_ms`)."""
    missed = takewhile(lambda at_ms: 0 < at_ms < before_ms, chain([due_ms], occurrences(rule, zone, due_ms)))
    return len(list(islice(missed, MAX_MISSED_COUNT)))


def _last_due(rule: ScheduleRule, zone: tzinfo, due_ms: int, now_ms: int) -> int:
    """Find the latest due occurrence by bisection, which works because `next_ms` is monotonic."""
    times_ms = range(due_ms, now_ms)
    count = bisect_left(times_ms, True, key=lambda at_ms: (next_ms(rule, zone, at_ms) or now_ms + 1) > now_ms)
    return next_ms(rule, zone, due_ms - 1 + count) or due_ms


class DeclaredSchedule(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A schedule as one peer's code defines it."""

    namespace: NamePart
    name: NamePart
    spec: ScheduleSpec


def define_schedules(declaration: Declaration, defaults: ClusterDefaults) -> list[DeclaredSchedule]:
    """Build the definitions of a handler's schedules, with the defaults that a submission of the handler would get."""
    if not declaration.schedules:
        return []
    queue = declaration.queue or "default"
    rules = (declaration.partition, defaults.queues.get(queue, EMPTY_PARTITION_RULE))
    partition = resolve_partition_options(EMPTY_PARTITION_RULE, rules, None, idempotent=declaration.idempotent)
    defined = []
    for each in declaration.schedules:
        task = NewTask(
            TaskId(""),
            declaration.name,
            each.args,
            each.namespace,
            queue,
            declaration.priority or 0,
            timeout_ms=defaults.timeout_ms if declaration.timeout_ms is None else declaration.timeout_ms,
            retry=declaration.retry or defaults.retry,
            principal=DECLARED_SCHEDULE_PRINCIPAL,
            options=None if partition is None else TaskOptions(partition=partition),
        )
        timing = (each.jitter_ms, each.overlap, each.catch_up, each.window_ms, each.deadline_after_ms)
        spec = ScheduleSpec(each.rule, each.zone, task, *timing, inherits_retry=declaration.retry is None)
        defined.append(DeclaredSchedule(each.namespace, each.name, spec))
    return defined
