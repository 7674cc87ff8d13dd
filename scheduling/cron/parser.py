"""Cron rules: five fields that say at which minutes a local clock must stand.

Law: a rule knows nothing of zones; it is a set of minutes on a calendar without end. Which of them a clock shows, and
what becomes of those it jumps over or shows twice, is `quorate.scheduling.cron.calendar`'s to say.

The fields: minute, hour, day of the month, month, day of the week (0 and 7 are Sunday). In each `*`, numbers, ranges
`a-b`, steps `*/n`, `a-b/n`, `a/n` (from a on), and lists of these; months and days also by their first three letters.
If both fields of days are restricted (neither begins with `*`) a day that meets *either* counts, otherwise it must
meet both: as in every cron since Vixie's of 1987.
"""

from bisect import bisect_left
from datetime import date
from typing import Final, NamedTuple

MINUTES_A_DAY: Final = 1_440
DAY_ZERO: Final = date(1970, 1, 1).toordinal()
SEARCH_DAYS: Final = 366 * 41
"""Every day of the year falls on every day of the week within 40 years, 1900 and 2100 included."""
ALIASES: Final = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
MONTHS: Final = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
WEEKDAYS: Final = ("sun", "mon", "tue", "wed", "thu", "fri", "sat")


class _Field(NamedTuple):
    name: str
    least: int
    most: int
    names: dict[str, int]


_FIELDS: Final = (
    _Field("minute", 0, 59, {}),
    _Field("hour", 0, 23, {}),
    _Field("day of the month", 1, 31, {}),
    _Field("month", 1, 12, {name: number for number, name in enumerate(MONTHS, 1)}),
    _Field("day of the week", 0, 7, {name: number for number, name in enumerate(WEEKDAYS)}),
)


class Cron(NamedTuple):
    """A parsed rule."""

    times: tuple[int, ...]
    """Minutes of the day, rising."""
    days: frozenset[int]
    months: frozenset[int]
    weekdays: frozenset[int]
    """0: Sunday."""
    either_day: bool
    """A day needs to be only one of `days` and `weekdays`."""
    every_hour: bool

    def has_day(self, day: date) -> bool:
        in_month, in_week = day.day in self.days, day.isoweekday() % 7 in self.weekdays
        return day.month in self.months and (in_month or in_week if self.either_day else in_month and in_week)

    def has_minute(self, minute: int) -> bool:
        """`minute`: of the local clock, counted from 1970."""
        day, time = divmod(minute, MINUTES_A_DAY)
        return time in self.times and self.has_day(date.fromordinal(DAY_ZERO + day))

    def first_from(self, minute: int) -> int | None:
        """The first minute of the local clock, counted from 1970, that is not before this one; None: there is none."""
        day, time = divmod(minute, MINUTES_A_DAY)
        place = bisect_left(self.times, time)
        if place < len(self.times) and self.has_day(date.fromordinal(DAY_ZERO + day)):
            return day * MINUTES_A_DAY + self.times[place]
        last = min(DAY_ZERO + day + SEARCH_DAYS, date.max.toordinal())
        for ordinal in range(DAY_ZERO + day + 1, last + 1):
            if self.has_day(date.fromordinal(ordinal)):
                return (ordinal - DAY_ZERO) * MINUTES_A_DAY + self.times[0]
        return None


def parse_cron(text: str) -> Cron:
    """Raises ValueError saying which field, what was got and what is expected."""
    if text.startswith("@") and text.lower() not in ALIASES:
        raise ValueError(f"{text!r} is none of {', '.join(ALIASES)}")
    words = ALIASES.get(text.lower(), text).split()
    if len(words) != len(_FIELDS):
        raise ValueError(
            f"{text!r} has {len(words)} fields; expected 5: minute, hour, day of the month, month, day of the week"
        )
    minutes, hours, days, months, weekdays = (
        _parse_field(field, word) for field, word in zip(_FIELDS, words, strict=True)
    )
    cron = Cron(
        tuple(sorted(hour * 60 + minute for hour in hours for minute in minutes)),
        days,
        months,
        frozenset(day % 7 for day in weekdays),
        either_day=not words[2].startswith("*") and not words[4].startswith("*"),
        every_hour=len(hours) == 24,
    )
    if cron.first_from(0) is None:
        raise ValueError(f"{text!r} never comes: there is no such day")
    return cron


def _parse_field(field: _Field, word: str) -> frozenset[int]:
    values: set[int] = set()
    for part in word.split(","):
        span, slash, step_text = part.partition("/")
        step = _number(field, step_text, part) if slash else 1
        if step < 1:
            raise _wrong(field, part, "a step of 1 or more")
        first, last = _span(field, span, part, to_the_end=bool(slash))
        values.update(range(first, last + 1, step))
    return frozenset(values)


def _span(field: _Field, span: str, part: str, *, to_the_end: bool) -> tuple[int, int]:
    """`to_the_end`: a lone number begins a series of steps."""
    if span == "*":
        return field.least, field.most
    low, dash, high = span.partition("-")
    first = _value(field, low, part)
    last = _value(field, high, part) if dash else field.most if to_the_end else first
    if first > last:
        raise _wrong(field, part, "a range that rises; write one that goes over the end as two, e.g. 22-23,0-3")
    return first, last


def _value(field: _Field, text: str, part: str) -> int:
    named = field.names.get(text.lower())
    value = _number(field, text, part) if named is None else named
    if not field.least <= value <= field.most:
        raise _wrong(field, part, f"{field.least} to {field.most}")
    return value


def _number(field: _Field, text: str, part: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) <= 4):
        names = f", names ({', '.join(field.names)})" if field.names else ""
        raise _wrong(
            field, part, f"*, numbers from {field.least} to {field.most}{names}, ranges a-b, steps /n and lists"
        )
    return int(text)


def _wrong(field: _Field, got: str, expected: str) -> ValueError:
    return ValueError(f"the field {field.name}: got {got!r}, expected {expected}")
