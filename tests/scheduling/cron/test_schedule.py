"""Which occasions fire, beside a dumb list of all of them."""

from datetime import UTC

from hypothesis import given, settings
from hypothesis import strategies as st

from quorate.scheduling.cron import calendar
from quorate.scheduling.cron.calendar import parse_rule
from quorate.scheduling.cron.schedule import (
    MAX_MISSED_COUNT,
    MISFIRE_GRACE_MS,
    CatchUp,
    FireDecision,
    ScheduleSpec,
    decide,
    fits_window,
)
from quorate.scheduling.model.task import NewTask, TaskId

TASK = NewTask(TaskId(""), "h", b"{}")
START_MS = 1_700_000_000_000
MINUTE_MS = 60_000


def make_spec(rule: str, catch_up: CatchUp, window_ms: int) -> ScheduleSpec:
    return ScheduleSpec(rule, "UTC", TASK, catch_up=catch_up, window_ms=window_ms)


def model(occasions: list[int], catch_up: CatchUp, window_ms: int, now_ms: int) -> list[int]:
    """Of the occasions that have come and are undecided, those that fire, by the words of the guide."""
    on_time = [at for at in occasions if at >= now_ms - MISFIRE_GRACE_MS]
    missed = [at for at in occasions if at < now_ms - MISFIRE_GRACE_MS]
    within = [at for at in missed if at >= now_ms - window_ms]
    if catch_up == "none" or not missed:
        return on_time
    if catch_up == "all":
        return within + on_time
    # One run makes up for all that were missed, and an occasion that is on time is that run.
    return (within + on_time)[-1:]


@settings(max_examples=200, deadline=None)
@given(
    st.sampled_from(["every 7m", "every 90s", "*/20 * * * *", "30 2 * * *", "every 3h", "every 13s"]),
    st.sampled_from(["none", "last", "all"]),
    st.integers(0, 120).map(lambda minutes: minutes * MINUTE_MS),
    st.integers(0, 300 * MINUTE_MS),
)
def test_what_fires_after_a_time_without_anybody_is_what_the_rule_of_catching_up_says(
    rule_text: str, catch_up: CatchUp, window_ms: int, away_ms: int
) -> None:
    rule, what = parse_rule(rule_text), make_spec(rule_text, catch_up, window_ms)
    due_ms = calendar.next_ms(rule, UTC, START_MS)
    assert due_ms is not None
    now_ms = due_ms + away_ms
    come = [at for at in calendar.first_occurrences(rule, UTC, START_MS, 2_000) if at <= now_ms]
    fired, missed = [], 0
    while 0 < due_ms <= now_ms:
        decision = decide(what, rule, UTC, due_ms, now_ms)
        assert decision.next_ms > due_ms
        if decision.fires_ms:
            fired.append(decision.fires_ms)
        missed += decision.missed
        due_ms = decision.next_ms
    assert fired == model(come, catch_up, window_ms, now_ms)
    assert missed == len(come) - len(fired) or missed == MAX_MISSED_COUNT


def test_a_little_late_is_not_missed() -> None:
    """An election costs no occasion, whatever the rule of catching up."""
    what, rule = make_spec("every 1h", "none", 0), parse_rule("every 1h")
    due_ms = calendar.first_occurrences(rule, UTC, START_MS, 1)[0]
    assert decide(what, rule, UTC, due_ms, due_ms + MISFIRE_GRACE_MS) == FireDecision(due_ms, due_ms + 3_600_000, 0)
    assert decide(what, rule, UTC, due_ms, due_ms + MISFIRE_GRACE_MS + 1) == FireDecision(0, due_ms + 3_600_000, 1)


def test_a_year_away_is_decided_at_once_and_counted_up_to_a_bound() -> None:
    rule = parse_rule("* * * * *")
    due_ms = calendar.first_occurrences(rule, UTC, START_MS, 1)[0]
    now_ms = due_ms + 366 * 24 * 3_600_000
    assert decide(make_spec("* * * * *", "last", 3_600_000), rule, UTC, due_ms, now_ms) == FireDecision(
        now_ms, now_ms + MINUTE_MS, MAX_MISSED_COUNT
    )


def test_a_window_holds_no_more_than_may_be_caught_up() -> None:
    assert fits_window(parse_rule("* * * * *"), 7 * 24 * 3_600_000)
    assert not fits_window(parse_rule("every 1s"), 24 * 3_600_000)
