"""When a recurring task comes: the occasions of a rule in a zone.

Law: pure. What a zone's clocks show is given, as a function of the moment, so nothing here reads a table. An occasion
is a moment in UTC, and the rule, the zone and the moment before it decide the next one.

A rule is a cron rule (`quorate.scheduling.cron.parser`) or an interval, `every 15m`, perhaps anchored: `every 1h30m from
2026-01-01T00:00:00Z` (default: 1970). Intervals are lengths of time and know no zone.

Cron rules and clocks that are set forward and back:

- A rule that *names hours* (`30 2 * * *`) means times of the day, each of which counts once. A time comes when the
  clock first shows it, or has jumped over it: what lies in a gap comes at the first moment after it, all of it as one
  occasion; what is shown twice comes the first time.
- A rule that lets *every hour* pass (`*/15 * * * *`) means the minutes a clock shows. It comes whenever one is
  shown: also in the hour shown twice, and not for minutes that never were.

So a nightly task is neither lost nor done twice, and an hourly one goes on every hour. Debian's cron does the same;
Quartz skips what lies in a gap, and systemd fires twice in some overlaps, which is how nightly reports are lost and
doubled.
"""

import re
from collections.abc import Callable, Iterator
from enum import StrEnum
from hashlib import blake2b
from itertools import islice
from typing import Final, NamedTuple

from quorate.scheduling.cron.parser import Cron, parse_cron
from quorate.scheduling.model import hlc
from quorate.scheduling.model.types import MAX_MS

Zone = Callable[[int], int]
"""From a moment (seconds since 1970, UTC) to the seconds by which local clocks are ahead of UTC then."""

REACH_S: Final = 26 * 3600
"""No clock differs from UTC, or has been set, by more than this since 1970, and none was set twice within it."""
MAX_RULE_CHARS: Final = 200
MAX_INTERVAL_S: Final = 366 * 24 * 3600

_EVERY: Final = re.compile(r"every ((?:\d{1,9}[smhdw])+)(?: from (\S+))?", re.ASCII)
_PART: Final = re.compile(r"(\d+)([smhdw])", re.ASCII)
_UNIT_S: Final = {"s": 1, "m": 60, "h": 3600, "d": 86_400, "w": 604_800}


class Interval(NamedTuple):
    every_s: int
    anchor_ms: int


ScheduleRule = Cron | Interval


class DstAnomaly(StrEnum):
    """What a change of the clocks has to do with an occasion."""

    NONE = ""
    MOVED = "the clock jumps over the time asked for: it comes right after the gap"
    FIRST_OF_TWO = "the clock shows this time twice: it comes the first time"
    SECOND_OF_TWO = "the clock shows this time twice: this is the second"


def utc(_at_s: int) -> int:
    """The zone of those who need none."""
    return 0


def parse_rule(text: str) -> ScheduleRule:
    """Raises ValueError saying what was got and what is expected."""
    if len(text) > MAX_RULE_CHARS:
        raise ValueError(f"the rule has {len(text)} characters, expected at most {MAX_RULE_CHARS}")
    words = " ".join(text.split())
    if not words.startswith("every"):
        return parse_cron(words)
    found = _EVERY.fullmatch(words)
    if found is None:
        raise ValueError(
            f"got {text!r}, expected e.g. `every 15m` or `every 1h30m from 2026-01-01T00:00:00Z` (s, m, h, d, w)"
        )
    every_s = sum(int(number) * _UNIT_S[unit] for number, unit in _PART.findall(found[1]))
    if not 1 <= every_s <= MAX_INTERVAL_S:
        raise ValueError(f"got an interval of {every_s} s, expected 1 s to 366 days")
    anchor_ms = hlc.parse_rfc3339(found[2]) if found[2] else 0
    if anchor_ms > MAX_MS:
        raise ValueError(f"got {found[2]}, expected a time before {hlc.format_rfc3339(MAX_MS)}")
    return Interval(every_s, anchor_ms)


def next_ms(rule: ScheduleRule, zone: Zone, after_ms: int) -> int | None:
    """The first occasion after a moment, both in milliseconds since 1970; None: there is none."""
    if isinstance(rule, Interval):
        every_ms = rule.every_s * 1000
        return max(rule.anchor_ms, rule.anchor_ms + ((after_ms - rule.anchor_ms) // every_ms + 1) * every_ms)
    step = _next_shown if rule.every_hour else _next_once
    at_s = step(rule, zone, after_ms // 1000)
    return None if at_s is None else at_s * 1000


def occurrences(rule: ScheduleRule, zone: Zone, after_ms: int) -> Iterator[int]:
    """All that follow a moment, in order."""
    at_ms: int | None = after_ms
    while at_ms is not None:
        at_ms = next_ms(rule, zone, at_ms)
        if at_ms is not None:
            yield at_ms


def first_occurrences(rule: ScheduleRule, zone: Zone, after_ms: int, count: int) -> list[int]:
    return list(islice(occurrences(rule, zone, after_ms), count))


def dst_anomaly(rule: ScheduleRule, zone: Zone, at_ms: int) -> DstAnomaly:
    """Of an occasion of the rule."""
    if isinstance(rule, Interval):
        return DstAnomaly.NONE
    at_s = at_ms // 1000
    offset, before, after = zone(at_s), zone(at_s - REACH_S), zone(at_s + REACH_S)
    local_s = at_s + offset
    if not rule.has_minute(local_s // 60):
        return DstAnomaly.MOVED
    if before > offset and _set_at(zone, at_s - REACH_S, at_s) > local_s - before:
        return DstAnomaly.SECOND_OF_TWO
    if after < offset and _set_at(zone, at_s, at_s + REACH_S) <= local_s - after:
        return DstAnomaly.FIRST_OF_TWO
    return DstAnomaly.NONE


def jitter_ms(schedule: str, occasion_ms: int, most_ms: int) -> int:
    """By how much an occasion is put off: 0 to `most_ms`, the same for everybody who asks."""
    digest = blake2b(f"{schedule} {occasion_ms}".encode(), digest_size=8).digest()
    return int.from_bytes(digest, "big") % (most_ms + 1)


def _next_once(cron: Cron, zone: Zone, after_s: int) -> int | None:
    """Of a rule that names hours: the first matching minute that no clock has shown or passed yet."""
    minute = cron.first_from(_latest_shown_s(zone, after_s) // 60 + 1)
    return None if minute is None else _reaches(zone, minute * 60)


def _latest_shown_s(zone: Zone, at_s: int) -> int:
    """The highest local time that the clock has shown up to a moment: not that of the moment if it was set back."""
    offset, before = zone(at_s), zone(at_s - REACH_S)
    if before <= offset:
        return at_s + offset
    return max(at_s + offset, _set_at(zone, at_s - REACH_S, at_s) - 1 + before)


def _reaches(zone: Zone, local_s: int) -> int:
    """The first moment at which the clock shows that local time or a later one."""
    before, after = zone(local_s - REACH_S), zone(local_s + REACH_S)
    if before == after:
        return local_s - before
    set_at = _set_at(zone, local_s - REACH_S, local_s + REACH_S)
    return local_s - before if local_s - before < set_at else max(set_at, local_s - after)


def _next_shown(cron: Cron, zone: Zone, after_s: int) -> int | None:
    """Of a rule that lets every hour pass: the next moment at which the clock shows a matching minute."""
    while True:
        offset = zone(after_s)
        minute = cron.first_from((after_s + offset) // 60 + 1)
        if minute is None:
            return None
        at_s = minute * 60 - offset
        end_s = min(at_s, after_s + REACH_S)
        if zone(end_s) == offset:
            if end_s == at_s:
                return at_s
            after_s = at_s - REACH_S  # nothing matches before, however clocks are set meanwhile
            continue
        after_s = _set_at(zone, after_s, end_s)
        local_s = after_s + zone(after_s)
        if local_s % 60 == 0 and cron.has_minute(local_s // 60):
            return after_s


def _set_at(zone: Zone, low_s: int, high_s: int) -> int:
    """The moment between the two at which clocks are set; they differ there."""
    before = zone(low_s)
    while high_s - low_s > 1:
        middle_s = (low_s + high_s) // 2
        if zone(middle_s) == before:
            low_s = middle_s
        else:
            high_s = middle_s
    return high_s
