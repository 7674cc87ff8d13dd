"""Compare schedule occurrences with a reference model that checks the local time every minute."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta, tzinfo
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate.scheduling.cron import calendar
from quorate.scheduling.cron.calendar import DstAnomaly, parse_rule
from quorate.scheduling.model import hlc
from tests.properties import examples
from tests.steps import steps_of

CHANGES = {
    "Europe/Berlin": ("2026-03-29T01:00:00Z", "2026-10-25T01:00:00Z"),
    "America/New_York": ("2026-03-08T07:00:00Z", "2026-11-01T06:00:00Z"),
    "Australia/Lord_Howe": ("2026-04-04T15:00:00Z", "2026-10-03T15:30:00Z"),
    "Pacific/Apia": ("2011-12-30T10:00:00Z", "2011-12-29T00:00:00Z"),
    "Africa/Cairo": ("2026-04-23T22:00:00Z", "2026-10-29T21:00:00Z"),
    "Asia/Kathmandu": ("1985-12-31T18:30:00Z", "2026-01-01T00:00:00Z"),
    "Pacific/Chatham": ("2026-04-04T14:00:00Z", "2026-09-26T14:00:00Z"),
    "UTC": ("2026-01-01T00:00:00Z", "2028-02-28T23:00:00Z"),
}
"""Time zones, each with dates on which its UTC offset changes.

They cover shifts of an hour, half an hour and a whole day, a shift at midnight, and a permanent shift.
"""


def matches(rule: str, at: datetime) -> bool:
    """Match one local time against a rule. Only the syntax that `RULES` generates is supported."""
    minute, hour, day, month, weekday = rule.split()
    in_month = field_matches(day, at.day, 1, 31)
    in_week = field_matches(weekday, at.isoweekday() % 7, 0, 7) or field_matches(
        weekday, 7 if at.isoweekday() == 7 else -1, 0, 7
    )
    both_restricted = not day.startswith("*") and not weekday.startswith("*")
    return (
        field_matches(minute, at.minute, 0, 59)
        and field_matches(hour, at.hour, 0, 23)
        and field_matches(month, at.month, 1, 12)
        and (in_month or in_week if both_restricted else in_month and in_week)
    )


def field_matches(field: str, value: int, minimum: int, maximum: int) -> bool:
    for part in field.split(","):
        span, _, step = part.partition("/")
        low, dash, high = span.partition("-")
        begin = minimum if span == "*" else int(low)
        end = maximum if span == "*" or (step and not dash) else int(high or low)
        if begin <= value <= end and (value - begin) % int(step or 1) == 0:
            return True
    return False


def scan(rule: str, zone: tzinfo, begin_s: int, end_s: int) -> Iterator[int]:
    """Yield the expected occurrences by checking every minute, starting two days early."""
    every_hour = all(field_matches(rule.split()[1], hour, 0, 23) for hour in range(24))
    highest = None
    for at_s in range(begin_s - 2 * 86_400, end_s, 60):
        local = datetime.fromtimestamp(at_s, zone).replace(tzinfo=None)
        passed = [local]
        if not every_hour:
            # Include skipped local times, and exclude local times that have already occurred.
            since = local - timedelta(minutes=1) if highest is None else highest
            passed = [since + timedelta(minutes=n) for n in range(1, int((local - since).total_seconds()) // 60 + 1)]
        highest = local if highest is None else max(highest, local)
        if at_s > begin_s and any(matches(rule, one) for one in passed):
            yield at_s


def field(minimum: int, maximum: int) -> st.SearchStrategy[str]:
    number = st.integers(minimum, maximum)
    span = st.tuples(number, number).map(lambda pair: f"{min(pair)}-{max(pair)}")
    step = st.tuples(st.one_of(st.just("*"), span, number.map(str)), st.sampled_from([2, 5, 7, 15])).map(
        lambda pair: f"{pair[0]}/{pair[1]}"
    )
    return st.one_of(
        st.just("*"), st.lists(st.one_of(number.map(str), span, step), min_size=1, max_size=2).map(",".join)
    )


RULES = st.tuples(
    st.one_of(field(0, 59), st.sampled_from(["0", "15", "30", "*/15", "45"])),
    st.one_of(field(0, 23), st.sampled_from(["*", "1", "2", "3", "0", "1-3"])),
    st.one_of(st.just("*"), field(1, 31)),
    st.just("*"),
    st.one_of(st.just("*"), field(0, 7)),
).map(" ".join)


@pytest.mark.slow
@settings(max_examples=examples(150), deadline=None)
@given(
    RULES, st.sampled_from([(name, at) for name, moments in CHANGES.items() for at in moments]), st.integers(-30, 20)
)
def test_occurrences_match_reference_model(rule: str, where: tuple[str, str], hours: int) -> None:
    name, moment = where
    zone = ZoneInfo(name)
    begin_s = hlc.parse_rfc3339(moment) // 1000 + hours * 3600
    end_s = begin_s + 3 * 86_400
    seen = []
    for at_ms in calendar.occurrences(parse_rule(rule), zone, begin_s * 1000):
        if at_ms >= end_s * 1000:
            break
        seen.append(at_ms // 1000)
    assert seen == list(scan(rule, zone, begin_s, end_s))


def local_occurrences(rule: str, name: str, after: str, count: int) -> list[tuple[str, DstAnomaly]]:
    """Return the next occurrences as local times, each with a flag for how a daylight saving change affects it."""
    zone, parsed = ZoneInfo(name), parse_rule(rule)
    moments = calendar.first_occurrences(parsed, zone, hlc.parse_rfc3339(after), count)
    return [
        (
            datetime.fromtimestamp(at_ms / 1000, ZoneInfo(name)).strftime("%m-%d %H:%M %z"),
            calendar.dst_anomaly(parsed, zone, at_ms),
        )
        for at_ms in moments
    ]


def test_time_skipped_by_dst_fires_right_after_clock_change() -> None:
    assert local_occurrences("30 2 * * *", "Europe/Berlin", "2026-03-28T00:00:00Z", 3) == [
        ("03-28 02:30 +0100", DstAnomaly.NONE),
        ("03-29 03:00 +0200", DstAnomaly.MOVED),
        ("03-30 02:30 +0200", DstAnomaly.NONE),
    ]


def test_several_times_skipped_by_one_dst_change_fire_only_once() -> None:
    assert [at for at, _ in local_occurrences("*/20 2,3 * * *", "Europe/Berlin", "2026-03-29T00:00:00Z", 3)] == [
        "03-29 03:00 +0200",
        "03-29 03:20 +0200",
        "03-29 03:40 +0200",
    ]


def test_time_repeated_by_dst_fires_only_the_first_time() -> None:
    assert local_occurrences("30 2 * * *", "Europe/Berlin", "2026-10-24T12:00:00Z", 2) == [
        ("10-25 02:30 +0200", DstAnomaly.FIRST_OF_TWO),
        ("10-26 02:30 +0100", DstAnomaly.NONE),
    ]


def test_hourly_rule_fires_every_real_hour_across_dst_changes() -> None:
    assert local_occurrences("30 * * * *", "Europe/Berlin", "2026-10-25T00:00:00Z", 3) == [
        ("10-25 02:30 +0200", DstAnomaly.FIRST_OF_TWO),
        ("10-25 02:30 +0100", DstAnomaly.SECOND_OF_TWO),
        ("10-25 03:30 +0100", DstAnomaly.NONE),
    ]
    assert [at for at, _ in local_occurrences("30 * * * *", "Europe/Berlin", "2026-03-29T00:00:00Z", 2)] == [
        "03-29 01:30 +0100",
        "03-29 03:30 +0200",
    ]


def test_hourly_rule_fires_twice_when_dst_repeats_last_hour_of_day() -> None:
    """Cairo sets its clocks back at midnight, so the last hour of the matching day is repeated."""
    assert [at for at, _ in local_occurrences("30 * 29 10 *", "Africa/Cairo", "2026-10-29T19:00:00Z", 3)] == [
        "10-29 22:30 +0300",
        "10-29 23:30 +0300",
        "10-29 23:30 +0200",
    ]


def test_day_skipped_by_time_zone_change_fires_once_right_after_the_change() -> None:
    assert local_occurrences("0 9 * * *", "Pacific/Apia", "2011-12-29T10:00:00Z", 3) == [
        ("12-29 09:00 -1000", DstAnomaly.NONE),
        ("12-31 00:00 +1400", DstAnomaly.MOVED),
        ("12-31 09:00 +1400", DstAnomaly.NONE),
    ]


def test_time_skipped_by_half_hour_dst_change_fires_right_after_the_change() -> None:
    assert local_occurrences("15 2 * * *", "Australia/Lord_Howe", "2026-10-03T00:00:00Z", 1) == [
        ("10-04 02:30 +1100", DstAnomaly.MOVED)
    ]


def test_rule_fires_when_either_day_of_month_or_day_of_week_matches() -> None:
    assert [at for at, _ in local_occurrences("0 0 13 * fri", "UTC", "2026-02-12T12:00:00Z", 3)] == [
        "02-13 00:00 +0000",
        "02-20 00:00 +0000",
        "02-27 00:00 +0000",
    ]


def test_leap_day_rule_skips_non_leap_century() -> None:
    rule = parse_rule("0 0 29 2 *")
    assert calendar.first_occurrences(rule, UTC, hlc.parse_rfc3339("2096-03-01T00:00:00Z"), 1) == [
        hlc.parse_rfc3339("2104-02-29T00:00:00Z")
    ]


@given(st.integers(1, 10**7), st.integers(0, 10**10), st.integers(0, 10**13))
def test_interval_rule_fires_at_whole_intervals_after_its_anchor_time(
    every_s: int, anchor_s: int, after_ms: int
) -> None:
    anchor = (datetime(1970, 1, 1, tzinfo=UTC) + timedelta(seconds=anchor_s)).strftime("%Y-%m-%dT%H:%M:%SZ")
    at_ms = calendar.next_ms(parse_rule(f"every {every_s}s from {anchor}"), UTC, after_ms)
    assert at_ms is not None
    assert at_ms > after_ms
    assert (at_ms - anchor_s * 1000) % (every_s * 1000) == 0
    assert at_ms == anchor_s * 1000 or at_ms - every_s * 1000 <= after_ms


@pytest.mark.parametrize(
    ("rule", "message"),
    [
        ("* * * *", "4 fields"),
        ("60 * * * *", "bad minute"),
        ("* 24 * * *", "bad hour"),
        ("* * 0 * *", "bad day-of-month"),
        ("* * * foo *", "bad month"),
        ("* * * * 8", "bad day-of-week"),
        ("*/0 * * * *", "bad minute"),
        ("60-2 * * * *", "bad minute"),
        ("5-2/0 * * * *", "bad minute"),
        ("? * * * *", "bad minute"),
        ("0 0 * * 8-mon", "bad day-of-week"),
        ("0 0 * * lxyz", "bad day-of-week"),
        ("0 0 30 2 *", "bad day-of-month"),
        ("0 0 31 4,6,9,11 *", "bad day-of-month"),
        ("0 0 */20 * 1#2", "never matches"),
        ("* * * * * *", "6 fields"),
        ("@noon", "@daily"),
        ("every 0s", "interval"),
        ("every 5 minutes", "every 15m"),
        ("every 367d", "366 days"),
        ("every 1s from 9999-01-01T00:00:00Z", "expected a time before 4199"),
        ("every 5m from yesterday", "RFC 3339"),
        ("1" * 300, "at most 200"),
        ("", "0 fields"),
        ("¹ * * * *", "bad minute"),
    ],
)
def test_parse_rule_rejects_invalid_rule(rule: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        parse_rule(rule)


@pytest.mark.parametrize(
    "rule", ["@Daily", "@hourly", "0 0 * JAN-mar Sun,7", " 0  0 1 1 * ", "0/15 * * * *", "every 1h30m"]
)
def test_parse_rule_accepts_common_forms(rule: str) -> None:
    assert calendar.next_ms(parse_rule(rule), UTC, 0) is not None


@given(st.text(max_size=20), st.integers(0, 1 << 46), st.integers(0, 10_000))
def test_jitter_is_bounded_and_deterministic(schedule: str, at_ms: int, max_ms: int) -> None:
    jitter = calendar.jitter_ms(schedule, at_ms, max_ms)
    assert 0 <= jitter <= max_ms
    assert jitter == calendar.jitter_ms(schedule, at_ms, max_ms)


@pytest.mark.parametrize(
    ("rule", "zone", "after", "expected"),
    [
        ("0 0 L * *", "UTC", "2026-02-01T00:00:00Z", "02-28 00:00 +0000"),
        ("0 0 * * mon-sun", "UTC", "2026-02-07T12:00:00Z", "02-08 00:00 +0000"),
        ("0 0 * * sun-sun", "UTC", "2026-02-02T12:00:00Z", "02-08 00:00 +0000"),
        ("30 2 * * *", "Europe/Berlin", "2026-10-25T01:10:00Z", "10-26 02:30 +0100"),
        ("*/20 2 * * *", "Europe/Berlin", "2026-10-25T00:45:00Z", "10-26 02:00 +0100"),
        ("45 * * * *", "Australia/Lord_Howe", "2026-04-04T14:50:00Z", "04-05 01:45 +1030"),
        ("0 * 30 * *", "Pacific/Apia", "2011-12-29T00:00:00Z", "01-30 00:00 +1400"),
    ],
)
def test_next_occurrence_is_correct_in_calendar_edge_cases(rule: str, zone: str, after: str, expected: str) -> None:
    assert local_occurrences(rule, zone, after, 1)[0][0] == expected


@pytest.mark.parametrize("rule", ["* * * * *", "0 * * * *", "30 2 * * *"])
def test_frequent_rule_takes_few_lines_of_python_per_occurrence(rule: str) -> None:
    """The leader computes occurrences on the event loop that also sends Raft heartbeats."""
    parsed, start_ms = parse_rule(rule), hlc.parse_rfc3339("2026-01-01T00:00:00Z")
    assert steps_of(lambda: calendar.first_occurrences(parsed, ZoneInfo("Europe/Berlin"), start_ms, 1_000)) < 40_000


@pytest.mark.parametrize(
    ("rule", "equivalent"),
    [
        ("0 9 * * mon-sun", "0 9 * * *"),
        ("0 9 * * 1-0", "0 9 * * *"),
        ("0 9 * * SAT-SUN", "0 9 * * 0,6"),
        ("0 9 * * mon-sun/2", "0 9 * * 1,3,5,0"),
        ("0 9 * * fri-mon,wed", "0 9 * * 0,1,3,5,6"),
        ("0 9 * * 7-2", "0 9 * * 0-2"),
        ("0 9 * * 7-sun", "0 9 * * 0"),
        ("0 22-2 * * *", "0 0,1,2,22,23 * * *"),
        ("50-10/7 * * * *", "4,50,57 * * * *"),
        ("0 0 30-2 * *", "0 0 1,2,30,31 * *"),
        ("0 0 1 nov-feb *", "0 0 1 1,2,11,12 *"),
        ("0 0 ? * mon", "0 0 * * 1"),
        ("0 0 1 * ?", "0 0 1 * *"),
        ("0 0 * * L5", "0 0 * * 5L"),
        ("0 0 * * friL", "0 0 * * 5L"),
    ],
)
def test_syntax_of_other_cron_libraries_is_accepted(rule: str, equivalent: str) -> None:
    after = "2026-01-01T00:00:00Z"
    assert local_occurrences(rule, "UTC", after, 20) == local_occurrences(equivalent, "UTC", after, 20)
