"""Tests for how a schedule catches up on runs that it missed during an outage."""

from datetime import UTC

from hypothesis import given, settings
from hypothesis import strategies as st

from quorate.scheduling.cron import calendar
from quorate.scheduling.cron.calendar import parse_rule
from quorate.scheduling.cron.schedule import (
    MAX_MISSED_COUNT,
    MISFIRE_GRACE_MS,
    FireDecision,
    ScheduleSpec,
    decide,
    fits_window,
)
from quorate.scheduling.model.schedules import CatchUp
from quorate.scheduling.model.task import NewTask, TaskId
from tests.properties import examples

TASK = NewTask(TaskId(""), "h", b"{}")
START_MS = 1_700_000_000_000
MINUTE_MS = 60_000


def make_spec(rule: str, catch_up: CatchUp, window_ms: int) -> ScheduleSpec:
    return ScheduleSpec(rule, "UTC", TASK, catch_up=catch_up, window_ms=window_ms)


def model(occurrences: list[int], catch_up: CatchUp, window_ms: int, now_ms: int) -> list[int]:
    """Return the due occurrences that should fire according to the documentation."""
    on_time = [at for at in occurrences if at >= now_ms - MISFIRE_GRACE_MS]
    missed = [at for at in occurrences if at < now_ms - MISFIRE_GRACE_MS]
    within = [at for at in missed if at >= now_ms - window_ms]
    if catch_up == "none" or not missed:
        return on_time
    if catch_up == "all":
        return within + on_time
    # With `last`, a single run replaces all missed ones. An on-time occurrence counts as that run.
    return (within + on_time)[-1:]


@settings(max_examples=examples(200), deadline=None)
@given(
    st.sampled_from(["every 7m", "every 90s", "*/20 * * * *", "30 2 * * *", "every 3h", "every 13s"]),
    st.sampled_from(["none", "last", "all"]),
    st.integers(0, 120).map(lambda minutes: minutes * MINUTE_MS),
    st.integers(0, 300 * MINUTE_MS),
)
def test_catch_up_after_outage_matches_reference_model(
    rule_text: str, catch_up: CatchUp, window_ms: int, outage_ms: int
) -> None:
    rule, spec = parse_rule(rule_text), make_spec(rule_text, catch_up, window_ms)
    due_ms = calendar.next_ms(rule, UTC, START_MS)
    assert due_ms is not None
    now_ms = due_ms + outage_ms
    due = [at for at in calendar.first_occurrences(rule, UTC, START_MS, 2_000) if at <= now_ms]
    fired, missed = [], 0
    while 0 < due_ms <= now_ms:
        decision = decide(spec, rule, UTC, due_ms, now_ms)
        assert decision.next_ms > due_ms
        if decision.fires_ms:
            fired.append(decision.fires_ms)
        missed += decision.missed
        due_ms = decision.next_ms
    assert fired == model(due, catch_up, window_ms, now_ms)
    assert missed == len(due) - len(fired) or missed == MAX_MISSED_COUNT


def test_late_run_within_grace_period_does_not_count_as_missed() -> None:
    spec, rule = make_spec("every 1h", "none", 0), parse_rule("every 1h")
    due_ms = calendar.first_occurrences(rule, UTC, START_MS, 1)[0]
    assert decide(spec, rule, UTC, due_ms, due_ms + MISFIRE_GRACE_MS) == FireDecision(due_ms, due_ms + 3_600_000, 0)
    assert decide(spec, rule, UTC, due_ms, due_ms + MISFIRE_GRACE_MS + 1) == FireDecision(0, due_ms + 3_600_000, 1)


def test_schedule_catches_up_on_year_long_outage_in_one_step_and_caps_count_of_missed_runs() -> None:
    rule = parse_rule("* * * * *")
    due_ms = calendar.first_occurrences(rule, UTC, START_MS, 1)[0]
    now_ms = due_ms + 366 * 24 * 3_600_000
    assert decide(make_spec("* * * * *", "last", 3_600_000), rule, UTC, due_ms, now_ms) == FireDecision(
        now_ms, now_ms + MINUTE_MS, MAX_MISSED_COUNT
    )


def test_catch_up_window_limits_number_of_occurrences() -> None:
    assert fits_window(parse_rule("* * * * *"), 7 * 24 * 3_600_000)
    assert not fits_window(parse_rule("every 1s"), 24 * 3_600_000)
