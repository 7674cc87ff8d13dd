"""Parse schedule rules and compute their occurrences in a time zone.

A rule is a five-field cron expression, which cronsim evaluates, or an interval such as `every 15m` or
`every 1h30m from 2026-01-01T00:00:00Z`. Intervals are fixed durations and ignore the time zone.

As in Vixie cron, a day matches if either day field matches, unless one of the two fields starts with `*`. As in
croniter, a descending range such as `fri-mon` wraps around, and `?` in a day field means `*`.

Daylight saving time affects cron expressions as follows:

- An expression with specific hours (`30 2 * * *`) fires once per matching local time. Times that the clock skips fire
  as one occurrence at the end of the gap. A repeated time fires only the first time.
- An expression that matches every hour (`*/15 * * * *`) follows the clock. It fires in both passes of a repeated hour
  and does not make up for skipped minutes.

Invariant: the state machine never computes occurrences. The leader computes them and writes them to the log, so peers
cannot diverge if they have different versions of cronsim or of the time zone database.
"""

import re
from bisect import bisect_right
from collections.abc import Iterator
from datetime import datetime, timedelta, tzinfo
from enum import StrEnum
from hashlib import blake2b
from itertools import islice
from typing import Final, NamedTuple

from cronsim import CronSim, CronSimError
from cronsim.cronsim import SYMBOLIC_DAYS, SYMBOLIC_MONTHS

from quorate.scheduling.model import hlc
from quorate.scheduling.model.types import MAX_MS

MAX_RULE_CHARS: Final = 200
MAX_INTERVAL_S: Final = 366 * 24 * 3600
ALIASES: Final = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}

_CRON_FIELDS: Final = "minute (0-59), hour (0-23), day of month (1-31), month (1-12), day of week (0-7)"
_DAY, _MONTH, _WEEKDAY = 2, 3, 4
_VALUES: Final = (range(60), range(24), range(1, 32), range(1, 13), range(7))
_NAMES: Final = {
    _MONTH: {name.lower(): n for n, name in enumerate(SYMBOLIC_MONTHS, 1)},
    _WEEKDAY: {name.lower(): n for n, name in enumerate(SYMBOLIC_DAYS)},
}
_RANGE: Final = re.compile(r"(\w+)-(\w+)(?:/(\d+))?", re.ASCII)
_LAST_WEEKDAY: Final = re.compile(r"l(\d|[a-z]{3})|([a-z]{3})l", re.ASCII)
_INTERVAL: Final = re.compile(r"every ((?:\d{1,9}[smhdw])+)(?: from (\S+))?", re.ASCII)
_DURATION_PART: Final = re.compile(r"(\d+)([smhdw])", re.ASCII)
_UNIT_S: Final = {"s": 1, "m": 60, "h": 3600, "d": 86_400, "w": 604_800}


class Cron(NamedTuple):
    """A valid cron expression, normalized for cronsim."""

    expression: str
    times_of_day: tuple[int, ...]
    """The matching local times in ascending order, in minutes since midnight."""
    parsed: CronSim
    """The parsed fields. This object is shared, so it must not be iterated."""


class Interval(NamedTuple):
    """A rule that fires at `anchor_ms` (Unix time) and then every `every_s` seconds."""

    every_s: int
    anchor_ms: int


ScheduleRule = Cron | Interval


class DstAnomaly(StrEnum):
    """The effect of a daylight saving transition on an occurrence. The values are shown to users."""

    NONE = ""
    MOVED = "the clock skips the scheduled time; the schedule fires right after the gap"
    FIRST_OF_TWO = "this local time occurs twice; this is the first time"
    SECOND_OF_TWO = "this local time occurs twice; this is the second time"


def parse_rule(text: str) -> ScheduleRule:
    """Parse a cron expression, an alias such as `@daily`, or an interval.

    Raises:
        ValueError: The rule is invalid or never matches.
    """
    if len(text) > MAX_RULE_CHARS:
        raise ValueError(f"the rule has {len(text)} characters, expected at most {MAX_RULE_CHARS}")
    text = " ".join(text.split())
    return _parse_interval(text) if text.startswith("every") else _parse_cron(text)


def next_ms(rule: ScheduleRule, zone: tzinfo, after_ms: int) -> int | None:
    """Return the first occurrence strictly after `after_ms`, in Unix milliseconds, or None if there is none."""
    if isinstance(rule, Interval):
        every_ms = rule.every_s * 1000
        return max(rule.anchor_ms, rule.anchor_ms + ((after_ms - rule.anchor_ms) // every_ms + 1) * every_ms)
    after = datetime.fromtimestamp(after_ms // 1000, zone)
    if (at_s := _next_within_a_day(rule, after)) is not None:
        return at_s * 1000
    for match in _matches(rule, after):
        # During the second pass of a repeated hour, cronsim also yields times from the first pass.
        if (at_ms := int(match.timestamp()) * 1000) > after_ms:
            return at_ms
    return None


def occurrences(rule: ScheduleRule, zone: tzinfo, after_ms: int) -> Iterator[int]:
    """Yield the occurrences after `after_ms` in order, in Unix milliseconds."""
    while (at_ms := next_ms(rule, zone, after_ms)) is not None:
        yield at_ms
        after_ms = at_ms


def first_occurrences(rule: ScheduleRule, zone: tzinfo, after_ms: int, count: int) -> list[int]:
    """Return up to `count` occurrences after `after_ms`, in Unix milliseconds."""
    return list(islice(occurrences(rule, zone, after_ms), count))


def dst_anomaly(rule: ScheduleRule, zone: tzinfo, at_ms: int) -> DstAnomaly:
    """Report how a daylight saving transition affects the rule's occurrence at `at_ms`."""
    if isinstance(rule, Interval):
        return DstAnomaly.NONE
    local = datetime.fromtimestamp(at_ms // 1000, zone)
    naive = local.replace(tzinfo=None)
    if next(CronSim(rule.expression, naive - timedelta(seconds=1)), None) != naive:
        return DstAnomaly.MOVED
    if local.fold:
        return DstAnomaly.SECOND_OF_TWO
    if local.replace(fold=1).utcoffset() != local.utcoffset():
        return DstAnomaly.FIRST_OF_TWO
    return DstAnomaly.NONE


def jitter_ms(schedule: str, occurrence_ms: int, max_ms: int) -> int:
    """Return the delay of an occurrence, from 0 to `max_ms`. Every peer computes the same value."""
    digest = blake2b(f"{schedule} {occurrence_ms}".encode(), digest_size=8).digest()
    return int.from_bytes(digest, "big") % (max_ms + 1)


def _next_within_a_day(cron: Cron, after: datetime) -> int | None:
    """Return the next occurrence in Unix seconds if it is within a day and no clock change affects it, or else None.

    After an outage, the leader counts thousands of missed occurrences between two heartbeats. Searching for each one
    with cronsim is up to 100 times slower than this lookup and could cause an election.
    """
    now = after.hour * 60 + after.minute
    days_ahead, index = divmod(bisect_right(cron.times_of_day, now), len(cron.times_of_day))
    at_s = int(after.timestamp()) - after.second + (days_ahead * 24 * 60 + cron.times_of_day[index] - now) * 60
    at = datetime.fromtimestamp(at_s, after.tzinfo)
    if after.fold or at.utcoffset() != after.utcoffset():
        return None
    return at_s if at.month in cron.parsed.months and cron.parsed.match_day(at.date()) else None


def _matches(cron: Cron, after: datetime) -> Iterator[datetime]:
    matches = CronSim(cron.expression, after)
    _, hour, days = cron.expression.split(maxsplit=2)
    if hour != "*":
        return matches
    # When cronsim follows the clock, it can jump over a match at a half-hour transition (Lord Howe) or land on a
    # skipped day (Samoa, 2011). Checking each minute of the matching days avoids both.
    minutes = (datetime.fromtimestamp(at.timestamp(), after.tzinfo) for at in CronSim(f"* * {days}", after))
    return (at for at in minutes if at.minute in matches.minutes and matches.match_day(at.date()))


def _parse_interval(text: str) -> Interval:
    match = _INTERVAL.fullmatch(text)
    if match is None:
        raise ValueError(
            f"invalid interval {text!r}; use a form such as `every 15m` or `every 1h30m from 2026-01-01T00:00:00Z` "
            "(units: s, m, h, d, w)"
        )
    every_s = sum(int(number) * _UNIT_S[unit] for number, unit in _DURATION_PART.findall(match[1]))
    if not 1 <= every_s <= MAX_INTERVAL_S:
        raise ValueError(f"the interval is {every_s} s, expected 1 s to 366 days")
    anchor_ms = hlc.parse_rfc3339(match[2]) if match[2] else 0
    if anchor_ms > MAX_MS:
        raise ValueError(f"the interval starts at {match[2]}, expected a time before {hlc.format_rfc3339(MAX_MS)}")
    return Interval(every_s, anchor_ms)


def _parse_cron(text: str) -> Cron:
    lowered = text.lower()
    if lowered.startswith("@") and lowered not in ALIASES:
        raise ValueError(f"unknown cron alias {text!r}; use one of {', '.join(ALIASES)}")
    fields = ALIASES.get(lowered, lowered).split()
    if len(fields) != 5:
        raise ValueError(f"cron expression {text!r} has {len(fields)} fields, expected 5: {_CRON_FIELDS}")
    fields = [",".join(_translate(item, n) for item in field.split(",")) for n, field in enumerate(fields)]
    try:
        parsed = CronSim(" ".join(fields), hlc.EPOCH)
    except CronSimError as error:
        raise ValueError(
            f"invalid cron expression {text!r}: {str(error).lower()}; the fields are {_CRON_FIELDS}. "
            "Steps must be at least 1, and the day must exist in the month"
        ) from None
    if next(parsed, None) is None:
        raise ValueError(f"cron expression {text!r} never matches; check the day and month fields")
    # cronsim follows the clock if the minute or hour field starts with `*`. Quorate does so only if every hour matches,
    # so that a nightly `*/20 2 * * *` is neither skipped nor repeated.
    if len(parsed.hours) == 24:
        fields[1] = "*"
    else:
        fields[0], fields[1] = fields[0].replace("*", "0-59"), fields[1].replace("*", "0-23")
    times_of_day = tuple(sorted(hour * 60 + minute for hour in parsed.hours for minute in parsed.minutes))
    return Cron(" ".join(fields), times_of_day, parsed)


def _translate(item: str, field: int) -> str:
    """Rewrite the syntax of other cron libraries for cronsim. An invalid item is left for cronsim to reject."""
    if item == "?" and field in (_DAY, _WEEKDAY):
        return "*"
    if field == _WEEKDAY and (last := _LAST_WEEKDAY.fullmatch(item)):
        day = last[1] or last[2]
        return f"{_NAMES[field].get(day, day)}l"
    match = _RANGE.fullmatch(item)
    if match is None:
        return item
    first, end = (int(text) if text.isdigit() else _NAMES.get(field, {}).get(text, -1) for text in match.group(1, 2))
    values = _VALUES[field]
    step = int(match[3] or 1)
    if field == _WEEKDAY and first == 7 > end:
        return f"0-{match[2]}/{step}"
    if first not in values or end not in values or first <= end or not step:
        return item
    return ",".join(map(str, [*range(first, values.stop), *range(values.start, end + 1)][::step]))
