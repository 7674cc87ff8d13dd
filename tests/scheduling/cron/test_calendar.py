"""Occasions beside a dumb model that looks at the clock every minute."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate.scheduling.cron import calendar
from quorate.scheduling.cron.calendar import DstAnomaly, Zone, parse_rule
from quorate.scheduling.model import hlc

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
"""Zones, each with moments about which something happens there: an hour, half an hour, a whole day, at midnight, a
new offset for good."""


def zone_of(name: str) -> Zone:
    table = ZoneInfo(name)

    def offset(at_s: int) -> int:
        shift = datetime.fromtimestamp(at_s, table).utcoffset()
        assert shift is not None
        return round(shift.total_seconds())

    return offset


# --- the model: the clock on the wall, read every minute ----------------------------------------------------------


def matches(rule: str, at: datetime) -> bool:
    """Words of the rule against one local time, by the book; only what the strategies below can write."""
    minute, hour, day, month, weekday = rule.split()
    in_month = has(day, at.day, 1, 31)
    in_week = has(weekday, at.isoweekday() % 7, 0, 7) or has(weekday, 7 if at.isoweekday() == 7 else -1, 0, 7)
    both_said = not day.startswith("*") and not weekday.startswith("*")
    return (
        has(minute, at.minute, 0, 59)
        and has(hour, at.hour, 0, 23)
        and has(month, at.month, 1, 12)
        and (in_month or in_week if both_said else in_month and in_week)
    )


def has(field: str, value: int, least: int, most: int) -> bool:
    for part in field.split(","):
        span, _, step = part.partition("/")
        low, dash, high = span.partition("-")
        begin = least if span == "*" else int(low)
        end = most if span == "*" or (step and not dash) else int(high or low)
        if begin <= value <= end and (value - begin) % int(step or 1) == 0:
            return True
    return False


def scan(rule: str, zone: Zone, begin_s: int, end_s: int) -> Iterator[int]:
    """Every minute from a day before: what does the clock show, and what has it jumped over?"""
    every_hour = all(has(rule.split()[1], hour, 0, 23) for hour in range(24))
    highest = None
    for at_s in range(begin_s - 2 * 86_400, end_s, 60):
        shown = datetime(1970, 1, 1, tzinfo=UTC) + timedelta(seconds=at_s + zone(at_s))
        passed = [shown]
        if not every_hour:
            # All that is newly shown or jumped over; nothing if the clock has been there before.
            since = shown - timedelta(minutes=1) if highest is None else highest
            passed = [since + timedelta(minutes=n) for n in range(1, int((shown - since).total_seconds()) // 60 + 1)]
        highest = shown if highest is None else max(highest, shown)
        if at_s > begin_s and any(matches(rule, one) for one in passed):
            yield at_s


def field(least: int, most: int) -> st.SearchStrategy[str]:
    number = st.integers(least, most)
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


@settings(max_examples=150, deadline=None)
@given(
    RULES, st.sampled_from([(name, at) for name, moments in CHANGES.items() for at in moments]), st.integers(-30, 20)
)
def test_occasions_are_those_that_somebody_sees_who_reads_the_clock_every_minute(
    rule: str, where: tuple[str, str], hours: int
) -> None:
    name, moment = where
    zone = zone_of(name)
    begin_s = hlc.parse_rfc3339(moment) // 1000 + hours * 3600
    end_s = begin_s + 3 * 86_400
    seen = []
    for at_ms in calendar.occurrences(parse_rule(rule), zone, begin_s * 1000):
        if at_ms >= end_s * 1000:
            break
        seen.append(at_ms // 1000)
    assert seen == list(scan(rule, zone, begin_s, end_s))


# --- what the guide says, word for word ---------------------------------------------------------------------------


def shown(rule: str, name: str, after: str, count: int) -> list[tuple[str, DstAnomaly]]:
    """Local times, with what is odd about them."""
    zone, parsed = zone_of(name), parse_rule(rule)
    moments = calendar.first_occurrences(parsed, zone, hlc.parse_rfc3339(after), count)
    return [
        (
            datetime.fromtimestamp(at_ms / 1000, ZoneInfo(name)).strftime("%m-%d %H:%M %z"),
            calendar.dst_anomaly(parsed, zone, at_ms),
        )
        for at_ms in moments
    ]


def test_a_time_in_the_gap_comes_at_the_first_moment_after_it() -> None:
    assert shown("30 2 * * *", "Europe/Berlin", "2026-03-28T00:00:00Z", 3) == [
        ("03-28 02:30 +0100", DstAnomaly.NONE),
        ("03-29 03:00 +0200", DstAnomaly.MOVED),
        ("03-30 02:30 +0200", DstAnomaly.NONE),
    ]


def test_several_times_in_one_gap_are_one_occasion() -> None:
    assert [at for at, _ in shown("*/20 2,3 * * *", "Europe/Berlin", "2026-03-29T00:00:00Z", 3)] == [
        "03-29 03:00 +0200",
        "03-29 03:20 +0200",
        "03-29 03:40 +0200",
    ]


def test_a_time_that_is_shown_twice_comes_the_first_time() -> None:
    assert shown("30 2 * * *", "Europe/Berlin", "2026-10-24T12:00:00Z", 2) == [
        ("10-25 02:30 +0200", DstAnomaly.FIRST_OF_TWO),
        ("10-26 02:30 +0100", DstAnomaly.NONE),
    ]


def test_an_hourly_rule_goes_on_every_hour_whatever_the_clocks_do() -> None:
    assert shown("30 * * * *", "Europe/Berlin", "2026-10-25T00:00:00Z", 3) == [
        ("10-25 02:30 +0200", DstAnomaly.FIRST_OF_TWO),
        ("10-25 02:30 +0100", DstAnomaly.SECOND_OF_TWO),
        ("10-25 03:30 +0100", DstAnomaly.NONE),
    ]
    assert [at for at, _ in shown("30 * * * *", "Europe/Berlin", "2026-03-29T00:00:00Z", 2)] == [
        "03-29 01:30 +0100",
        "03-29 03:30 +0200",
    ]


def test_an_hour_shown_twice_at_the_end_of_a_day_is_served_twice_though_that_day_comes_once_a_year() -> None:
    """In Cairo clocks are set back at midnight: a year later they show the same offset as before."""
    assert [at for at, _ in shown("30 * 29 10 *", "Africa/Cairo", "2026-10-29T19:00:00Z", 3)] == [
        "10-29 22:30 +0300",
        "10-29 23:30 +0300",
        "10-29 23:30 +0200",
    ]


def test_a_day_that_a_zone_skips_comes_at_its_end_once() -> None:
    assert shown("0 9 * * *", "Pacific/Apia", "2011-12-29T10:00:00Z", 3) == [
        ("12-29 09:00 -1000", DstAnomaly.NONE),
        ("12-31 00:00 +1400", DstAnomaly.MOVED),
        ("12-31 09:00 +1400", DstAnomaly.NONE),
    ]


def test_half_an_hour_is_a_gap_too() -> None:
    assert shown("15 2 * * *", "Australia/Lord_Howe", "2026-10-03T00:00:00Z", 1) == [
        ("10-04 02:30 +1100", DstAnomaly.MOVED)
    ]


def test_either_of_two_restricted_days_counts() -> None:
    assert [at for at, _ in shown("0 0 13 * fri", "UTC", "2026-02-12T12:00:00Z", 3)] == [
        "02-13 00:00 +0000",
        "02-20 00:00 +0000",
        "02-27 00:00 +0000",
    ]


def test_the_29th_of_february_is_found_over_a_century_that_has_none() -> None:
    rule = parse_rule("0 0 29 2 *")
    assert calendar.first_occurrences(rule, calendar.utc, hlc.parse_rfc3339("2096-03-01T00:00:00Z"), 1) == [
        hlc.parse_rfc3339("2104-02-29T00:00:00Z")
    ]


@given(st.integers(1, 10**7), st.integers(0, 10**10), st.integers(0, 10**13))
def test_an_interval_comes_at_its_anchor_and_every_so_often_after_it(
    every_s: int, anchor_s: int, after_ms: int
) -> None:
    anchor = (datetime(1970, 1, 1, tzinfo=UTC) + timedelta(seconds=anchor_s)).strftime("%Y-%m-%dT%H:%M:%SZ")
    at_ms = calendar.next_ms(parse_rule(f"every {every_s}s from {anchor}"), calendar.utc, after_ms)
    assert at_ms is not None
    assert at_ms > after_ms
    assert (at_ms - anchor_s * 1000) % (every_s * 1000) == 0
    assert at_ms == anchor_s * 1000 or at_ms - every_s * 1000 <= after_ms


@pytest.mark.parametrize(
    ("rule", "words"),
    [
        ("* * * *", "4 fields"),
        ("60 * * * *", "minute"),
        ("* 24 * * *", "hour"),
        ("* * 0 * *", "day of the month"),
        ("* * * foo *", "month"),
        ("* * * * 8", "day of the week"),
        ("*/0 * * * *", "step of 1"),
        ("5-2 * * * *", "rises"),
        ("0 0 30 2 *", "never comes"),
        ("0 0 31 4,6,9,11 *", "never comes"),
        ("@noon", "@daily"),
        ("every 0s", "interval"),
        ("every 5 minutes", "every 15m"),
        ("every 367d", "366 days"),
        ("every 1s from 9999-01-01T00:00:00Z", "expected a time before 4199"),
        ("every 5m from yesterday", "RFC 3339"),
        ("1" * 300, "at most 200"),
        ("", "0 fields"),
        ("¹ * * * *", "minute"),
    ],
)
def test_a_rule_that_is_none_is_refused_with_the_field_and_what_is_expected(rule: str, words: str) -> None:
    with pytest.raises(ValueError, match=words):
        parse_rule(rule)


@pytest.mark.parametrize(
    "rule", ["@Daily", "@hourly", "0 0 * JAN-mar Sun,7", " 0  0 1 1 * ", "0/15 * * * *", "every 1h30m"]
)
def test_forms_that_people_write_are_understood(rule: str) -> None:
    assert calendar.next_ms(parse_rule(rule), calendar.utc, 0) is not None


@given(st.text(max_size=20), st.integers(0, 1 << 46), st.integers(0, 10_000))
def test_jitter_stays_within_its_bound_and_is_the_same_for_everybody(schedule: str, at_ms: int, most_ms: int) -> None:
    drawn = calendar.jitter_ms(schedule, at_ms, most_ms)
    assert 0 <= drawn <= most_ms
    assert drawn == calendar.jitter_ms(schedule, at_ms, most_ms)
