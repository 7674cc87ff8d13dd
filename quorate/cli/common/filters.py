"""Task filter options shared by `task list`, `task bulk` and `events`."""

import re
from datetime import UTC, datetime, timedelta
from typing import Any

import click

from quorate.scheduling.model.task import State

STATES = click.Choice([str(state) for state in State])
_AGE = re.compile(r"(\d{1,9})([smhd])")
_UNITS = {"s": "seconds", "m": "minutes", "h": "hours", "d": "days"}


class TimeOrAge(click.ParamType[str]):
    """An RFC 3339 time, or an age such as `36h` for 36 hours ago."""

    name = "time"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        age = _AGE.fullmatch(value)
        if age is not None:
            return (datetime.now(UTC) - timedelta(**{_UNITS[age[2]]: int(age[1])})).isoformat()
        if not _is_timestamp(value):
            self.fail(f"got {value!r}, expected RFC 3339 with a zone, or an age such as 90s, 15m, 36h, 7d", param, ctx)
        return str(value)


def _is_timestamp(text: str) -> bool:
    try:
        return datetime.fromisoformat(text).tzinfo is not None
    except ValueError:
        return False


def parse_labels(_context: click.Context, _option: click.Parameter, values: tuple[str, ...]) -> dict[str, str]:
    """Parse repeated `name=value` options."""
    pairs = [word.partition("=") for word in values]
    for name, sign, value in pairs:
        if not name or not sign:
            raise click.BadParameter(f"got {name + sign + value!r}, expected name=value")
    return {name: value for name, _, value in pairs}


STREAM_FILTERS = (
    click.option("--namespace", help="Only tasks in this namespace."),
    click.option("--queue", help="Only tasks in this queue."),
    click.option("--state", type=STATES, help="Only tasks in this state."),
    click.option("--handler", help="Only tasks for this handler."),
    click.option(
        "--label",
        "labels",
        multiple=True,
        metavar="NAME=VALUE",
        callback=parse_labels,
        help="Only tasks with this label. Repeatable.",
    ),
    click.option("--group", metavar="ID", help="Only tasks in this group."),
    click.option("--schedule", metavar="NAMESPACE/NAME", help="Only tasks created by this schedule."),
)
FILTERS = (
    *STREAM_FILTERS,
    click.option(
        "--state-reason",
        help="Only tasks whose state has this reason, such as `quota` for tasks that wait because of a quota.",
    ),
    click.option("--error", metavar="TYPE", help="Only tasks whose last error has this type."),
    click.option(
        "--submitted-before",
        type=TimeOrAge(),
        metavar="TIME",
        help="Only tasks submitted before TIME (RFC 3339, or an age such as 36h).",
    ),
    click.option("--submitted-after", type=TimeOrAge(), metavar="TIME", help="Only tasks submitted after TIME."),
    click.option("--ended-before", type=TimeOrAge(), metavar="TIME", help="Only tasks that finished before TIME."),
    click.option("--ended-after", type=TimeOrAge(), metavar="TIME", help="Only tasks that finished after TIME."),
)
