"""A recurring task: what was asked, and which of its occasions fires now.

Law: pure. `decide` looks at one due occasion and says what becomes of it; whoever asks puts the answer, as data, into
the log, where it counts only if the occasion is still the next one. Occasions are decided oldest first, and each once.
"""

from datetime import tzinfo
from typing import Annotated, Final, Literal, NamedTuple

import msgspec

from quorate.scheduling.cron.calendar import Interval, ScheduleRule, next_ms
from quorate.scheduling.model.configs import NAME_CHARS_MAX, ConfigOverride
from quorate.scheduling.model.options import PriorityOffset
from quorate.scheduling.model.task import Ms, NewTask, TaskId

Overlap = Literal["allow", "skip", "queue", "replace"]
CatchUp = Literal["none", "last", "all"]

MISFIRE_GRACE_MS: Final = 60_000
"""An occasion that fires no later than this is not missed: an election or a restart costs no occasion."""
MAX_MISSED_COUNT: Final = 1_000
"""Missed occasions are counted up to this at a time."""
MAX_CATCH_UP: Final = 10_080
"""Occasions that a window may hold: those of a week, one a minute."""
MAX_WINDOW_MS: Final = 7 * 24 * 3600 * 1000


class ScheduleSpec(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """What was asked of a recurring task."""

    rule: Annotated[str, msgspec.Meta(max_length=200)]
    zone: Annotated[str, msgspec.Meta(max_length=64)]
    task: NewTask
    """What every occasion creates; its id and times are each occasion's own."""
    jitter_ms: Ms = 0
    """Each task may not start before its occasion and 0 to so many ms."""
    overlap: Overlap = "skip"
    """When a task of an earlier occasion is still live."""
    catch_up: CatchUp = "last"
    """Of the occasions that nobody could fire in time."""
    window_ms: Ms = 3_600_000
    """Missed occasions older than this are never caught up."""
    deadline_after_ms: Ms = 0
    """The deadline of each task, counted from its occasion; 0: none."""
    config: Annotated[str, msgspec.Meta(max_length=NAME_CHARS_MAX)] = ""
    """The named configuration that each task follows, as it is then; `task` was made without it."""
    overrides: tuple[ConfigOverride, ...] = ()
    """What the task says itself, whatever its configuration says."""


class QueuedOccurrence(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An occasion that waits until the task of an earlier one has ended. `occasion_ms` 0: one that was triggered."""

    occurrence_ms: Ms
    task: TaskId
    not_before_ms: Ms
    priority_offset_ms: PriorityOffset | None = None


class FireDecision(NamedTuple):
    """What becomes of the due occasions."""

    fires_ms: int
    """The one that fires; 0: none of them."""
    next_ms: int
    """The next one to be decided; 0: there is none."""
    missed: int
    """How many were passed over (at most `MOST_COUNTED` are counted)."""


def decide(asked: ScheduleSpec, rule: ScheduleRule, zone: tzinfo, due_ms: int, now_ms: int) -> FireDecision:
    """`due_ms`: the oldest occasion not yet decided; it has come (`due_ms <= now_ms`)."""
    if due_ms >= now_ms - MISFIRE_GRACE_MS:
        return _fire(rule, zone, due_ms, due_ms)
    oldest_ms = now_ms - asked.window_ms
    if asked.catch_up == "last":
        last_ms = _last_due(rule, zone, due_ms, now_ms)
        if last_ms >= min(oldest_ms, now_ms - MISFIRE_GRACE_MS):
            return _fire(rule, zone, due_ms, last_ms)
        return _skip_until(rule, zone, due_ms, last_ms + 1)
    if asked.catch_up == "all":
        if due_ms >= oldest_ms:
            return _fire(rule, zone, due_ms, due_ms)
        return _skip_until(rule, zone, due_ms, min(oldest_ms, now_ms - MISFIRE_GRACE_MS))
    return _skip_until(rule, zone, due_ms, now_ms - MISFIRE_GRACE_MS)


def fits_window(rule: ScheduleRule, window_ms: int) -> bool:
    """Whether the window holds no more occasions than may be caught up."""
    every_ms = rule.every_s * 1000 if isinstance(rule, Interval) else 60_000
    return window_ms // every_ms <= MAX_CATCH_UP


def _fire(rule: ScheduleRule, zone: tzinfo, due_ms: int, fires_ms: int) -> FireDecision:
    return FireDecision(fires_ms, next_ms(rule, zone, fires_ms) or 0, _count_occurrences(rule, zone, due_ms, fires_ms))


def _skip_until(rule: ScheduleRule, zone: tzinfo, due_ms: int, until_ms: int) -> FireDecision:
    """Everything before `until_ms`."""
    return FireDecision(0, next_ms(rule, zone, until_ms - 1) or 0, _count_occurrences(rule, zone, due_ms, until_ms))


def _count_occurrences(rule: ScheduleRule, zone: tzinfo, due_ms: int, before_ms: int) -> int:
    """Occasions from the one that is due to another moment, that excluded."""
    count, at_ms = 0, due_ms
    while 0 < at_ms < before_ms and count < MAX_MISSED_COUNT:
        count += 1
        at_ms = next_ms(rule, zone, at_ms) or 0
    return count


def _last_due(rule: ScheduleRule, zone: tzinfo, due_ms: int, now_ms: int) -> int:
    """The last occasion that has come. What follows a moment comes no earlier than what follows an earlier one, so
    the moment after which nothing has come can be halved in on."""
    low_ms, high_ms = due_ms - 1, now_ms
    while high_ms - low_ms > 1:
        middle_ms = (low_ms + high_ms) // 2
        follows_ms = next_ms(rule, zone, middle_ms)
        if follows_ms is not None and follows_ms <= now_ms:
            low_ms = middle_ms
        else:
            high_ms = middle_ms
    return next_ms(rule, zone, low_ms) or due_ms
