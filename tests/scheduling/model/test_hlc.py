"""Tests for hybrid logical clock timestamps."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.scheduling.model import hlc

WALL = st.integers(0, 250_000_000_000_000)


@given(st.integers(0, 1 << 62), st.integers(0, 1 << 46))
def test_next_timestamp_increases_and_keeps_up_with_wall_clock(stamp: int, wall_ms: int) -> None:
    following = hlc.next_stamp(stamp, wall_ms)
    assert following > stamp
    assert hlc.wall_ms_of(following) >= wall_ms


def test_timestamps_increase_when_wall_clock_jumps_back() -> None:
    stamp = hlc.next_stamp(0, 10_000_000)
    assert hlc.next_stamp(stamp, 10_000_000 - 3_600_000) == stamp + 1


@given(WALL)
def test_rfc3339_round_trip(wall_ms: int) -> None:
    assert hlc.parse_rfc3339(hlc.format_rfc3339(wall_ms)) == wall_ms


@pytest.mark.parametrize(
    ("text", "wall_ms"),
    [
        ("1970-01-01T00:00:00Z", 0),
        ("1970-01-01T01:00:00+01:00", 0),
        ("1970-01-01t00:00:01.5z", 1_500),
        ("1970-01-01 00:00:00.123456789Z", 123),
    ],
)
def test_parses_all_rfc3339_variants(text: str, wall_ms: int) -> None:
    assert hlc.parse_rfc3339(text) == wall_ms


@pytest.mark.parametrize(
    "text",
    [
        "",
        "2026-01-31",
        "2026-01-31T12:00:00",
        "20260131T120000Z",
        "2026-02-30T00:00:00Z",
        "2026-01-31T24:00:00Z",
        "1969-12-31T23:59:59Z",
    ],
)
def test_invalid_time_error_quotes_the_input(text: str) -> None:
    with pytest.raises(ValueError, match=repr(text)[:12]):
        hlc.parse_rfc3339(text)
