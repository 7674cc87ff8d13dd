"""Hybrid logical clock (HLC) timestamps.

A timestamp is the integer `wall_ms << 16 | counter`, so a counter overflow carries into the milliseconds. See Kulkarni
et al., "Logical Physical Clocks", 2014.

Invariant: timestamps strictly increase along the log, unless the cluster's clocks are set back and stay so for an hour.
They are used for display and for comparing events, but never for leases, delays or retention.
"""

import re
from datetime import UTC, datetime, timedelta

from quorate.scheduling.model.task import HlcTimestamp

COUNTER_BITS = 16
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
EARLIEST_PLAUSIBLE_MS = 1_735_689_600_000
"""2025-01-01T00:00:00Z. A clock that shows an earlier time has not been set."""
RFC_3339 = re.compile(r"\d{4}-\d\d-\d\d[Tt ](?!24)\d\d:\d\d:\d\d(\.\d{1,9})?([Zz]|[+-]\d\d:\d\d)", re.ASCII)
"""The pattern of an RFC 3339 time.

It rejects hour 24, which `datetime` accepts only since Python 3.14, so that all Python versions behave alike.
"""


def next_stamp(stamp: HlcTimestamp, wall_ms: int) -> HlcTimestamp:
    """Return a timestamp that is greater than `stamp` and not earlier than `wall_ms`."""
    return max(stamp + 1, wall_ms << COUNTER_BITS)


def wall_ms_of(stamp: HlcTimestamp) -> int:
    """Return the Unix time of a timestamp, in milliseconds."""
    return stamp >> COUNTER_BITS


def to_datetime(wall_ms: int) -> datetime:
    """Convert Unix milliseconds to a time in UTC."""
    return EPOCH + timedelta(milliseconds=wall_ms)


def format_rfc3339(wall_ms: int) -> str:
    """Format Unix milliseconds like `2026-01-31T12:00:00.250Z`. Years after 9999 raise `OverflowError`."""
    return to_datetime(wall_ms).strftime("%Y-%m-%dT%H:%M:%S.") + f"{wall_ms % 1000:03d}Z"


def parse_rfc3339(text: str) -> int:
    """Parse an RFC 3339 time into Unix milliseconds.

    Raises:
        ValueError: The time is malformed, has no UTC offset or is before 1970.
    """
    if not RFC_3339.fullmatch(text):
        raise ValueError(f"{text!r} is not an RFC 3339 time with an offset, such as 2026-01-31T12:00:00Z")
    try:
        parsed = datetime.fromisoformat(text.upper())
        wall_ms = (parsed - EPOCH) // timedelta(milliseconds=1)
    except (ValueError, OverflowError) as error:
        raise ValueError(f"{text!r} is not a valid date and time: {error}") from None
    if wall_ms < 0:
        raise ValueError(f"{text!r} is before 1970")
    return wall_ms


def clock_offset_ms(wall_ms: int, monotonic_s: float) -> int:
    """Return the value to add to a monotonic clock, which now reads `monotonic_s`, to continue from `wall_ms`."""
    return wall_ms - int(monotonic_s * 1000)
