"""Options and parameter types that several commands share."""

import re
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import click

from quorate.cli.common.output import JSON, TABLE, Output
from quorate.scheduling.model.task import State

EXISTING_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)
CLUSTER_FILE = click.argument("file", envvar="QUORATE_FILE", type=EXISTING_FILE)
NAMESPACE = click.option("--namespace", default="default", show_default=True, help="Namespace to use.")
REASON = click.option("--reason", default="", help="Explanation to record with the change.")
LIMIT = click.option(
    "--limit", type=click.IntRange(1, 1_000_000), default=100, show_default=True, help="Maximum number of results."
)
KEY = click.option("--key", help="Idempotency key. Repeating the command with the same key creates no duplicate.")
CONSISTENCY = click.option(
    "--consistency",
    type=click.Choice(["linearizable", "stale"]),
    default="linearizable",
    show_default=True,
    help="With `stale`, read the responding peer's local state, even without a quorum.",
)
GRACE_PERIOD = click.option(
    "--grace-period",
    type=click.FloatRange(0, 86_400),
    default=60.0,
    show_default=True,
    metavar="SECONDS",
    help="Time that a drained peer's running tasks have to finish before they move to other peers.",
)
OUTPUT = click.option(
    "-o", "--output", envvar="QUORATE_OUTPUT", type=click.Choice([TABLE, JSON]), help="Output format (default: table)."
)


def resolve_output(output_format: str | None) -> Output:
    """Return the output format. An --output option after the subcommand overrides one before it."""
    root = click.get_current_context().find_root().params
    return Output(output_format or root.get("output") or TABLE)


def with_options(options: tuple[Callable[[Any], Any], ...]) -> Callable[[Any], Any]:
    def decorated(command: Any) -> Any:
        for option in reversed(options):
            command = option(command)
        return command

    return decorated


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
    click.option("--namespace", help="Select only tasks in this namespace."),
    click.option("--queue", help="Select only tasks in this queue."),
    click.option("--state", type=STATES, help="Select only tasks in this state."),
    click.option("--handler", help="Select only tasks for this handler."),
    click.option(
        "--label",
        "labels",
        multiple=True,
        metavar="NAME=VALUE",
        callback=parse_labels,
        help="Select only tasks with this label. Repeatable.",
    ),
    click.option("--schedule", metavar="NAMESPACE/NAME", help="Select only tasks created by this schedule."),
)
FILTERS = (
    *STREAM_FILTERS,
    click.option("--parent", metavar="ID", help="Select only the children of this task."),
    click.option("--root", metavar="ID", help="Select only the descendants of this task, which has no parent."),
    click.option(
        "--state-reason",
        help="Select only tasks that are in their current state for this reason, such as `quota` or `paused`.",
    ),
    click.option("--error", metavar="TYPE", help="Select only tasks whose last error has this type."),
    click.option(
        "--search",
        metavar="TEXT",
        help="Select only tasks with TEXT in their handler name, key, last error or arguments. Case-sensitive.",
    ),
    click.option(
        "--submitted-before",
        type=TimeOrAge(),
        metavar="TIME",
        help="Select only tasks submitted before TIME (RFC 3339, or an age such as 36h).",
    ),
    click.option("--submitted-after", type=TimeOrAge(), metavar="TIME", help="Select only tasks submitted after TIME."),
    click.option(
        "--ended-before", type=TimeOrAge(), metavar="TIME", help="Select only tasks that finished before TIME."
    ),
    click.option("--ended-after", type=TimeOrAge(), metavar="TIME", help="Select only tasks that finished after TIME."),
)
