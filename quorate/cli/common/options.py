"""Options and parameter types that several commands share."""

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import click

from quorate.cli.common.output import JSON, TABLE, Output
from quorate.scheduling.model.lifecycle import WAITING
from quorate.scheduling.model.task import State


class Seconds(click.FloatRange):
    """A duration."""

    def get_metavar(self, param: click.Parameter, ctx: click.Context | None = None) -> str:  # noqa: ARG002
        return "SECONDS"  # Click 8.1 passes no context.


EXISTING_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)
DIRECTORY = click.Path(file_okay=False, readable=False, path_type=Path)
FILE_OR_DIRECTORY = click.Path(exists=True, path_type=Path)
CLUSTER_FILE_OR_DATA = click.argument("file", envvar="QUORATE_FILE", type=FILE_OR_DIRECTORY)
"""A cluster file, or the data directory of a lone peer."""
CLUSTER_FILE = click.argument("file", envvar="QUORATE_FILE", type=EXISTING_FILE)
NAMESPACE = click.option("--namespace", default="default", help="Namespace to use.")
RETRY_FROM = click.option(
    "--from",
    "from_",
    type=click.Choice(["failure", "start"]),
    help="Continue a workflow from its failure even if that is not certainly safe, or repeat all its calls.",
)
REASON = click.option("--reason", default="", help="Explanation to record with the change.")
LIMIT = click.option("--limit", type=click.IntRange(1, 1_000_000), default=100, help="Maximum number of results.")
KEY = click.option("--key", help="Idempotency key. Repeating the command with the same key creates no duplicate.")
CONSISTENCY = click.option(
    "--consistency",
    type=click.Choice(["linearizable", "stale"]),
    default="linearizable",
    help="With `stale`, read the responding peer's local state, even without a quorum.",
)
GRACE_PERIOD = click.option(
    "--grace-period",
    type=Seconds(0, 86_400),
    default=60.0,
    help="Time that a drained peer's running tasks have to finish before they move to other peers.",
)
OUTPUT = click.option(
    "-o", "--output", envvar="QUORATE_OUTPUT", type=click.Choice([TABLE, JSON]), help="Output format (default: table)."
)


def resolve_output(output_format: str | None) -> Output:
    """Return the output format. An --output option after the subcommand overrides one before it."""
    root = click.get_current_context().find_root().params
    return Output(output_format or root.get("output") or TABLE)


def with_options(options: Sequence[Callable[[Any], Any]]) -> Callable[[Any], Any]:
    def decorated(command: Any) -> Any:
        for option in reversed(options):
            command = option(command)
        return command

    return decorated


STATES = [str(state) for state in State]
_AGE = re.compile(r"(\d{1,9})([smhd])")
_UNITS = {"s": "seconds", "m": "minutes", "h": "hours", "d": "days"}


def parse_time_or_age(text: str) -> str:
    """Parse an RFC 3339 time, or an age such as `36h` for 36 hours ago."""
    if age := _AGE.fullmatch(text):
        return (datetime.now(UTC) - timedelta(**{_UNITS[age[2]]: int(age[1])})).isoformat()
    with suppress(ValueError):
        if datetime.fromisoformat(text).tzinfo is not None:
            return text
    raise click.BadParameter(f"got {text!r}, expected RFC 3339 with a zone, or an age such as 90s, 15m, 36h, 7d")


def parse_pairs(_context: click.Context, option: click.Parameter, words: tuple[str, ...]) -> dict[str, str]:
    """Parse a repeatable option whose values have the form `NAME=VALUE`."""
    pairs: dict[str, str] = {}
    for word in words:
        name, equals, value = word.partition("=")
        if not name or not equals:
            raise click.BadParameter(f"got {word!r}, expected {option.metavar}")
        if name in pairs:
            raise click.BadParameter(f"{name!r} is given more than once")
        pairs[name] = value
    return pairs


def _reject_empty(_context: click.Context, _option: click.Parameter, value: object) -> object:
    """Reject an empty filter, such as an unset shell variable. Ignoring it would select more tasks than intended."""
    if value == "":
        raise click.BadParameter("the value is empty; give a value, or omit the option")
    return value


def _filter(name: str, selection: str, *aliases: str, **settings: Any) -> Callable[[Any], Any]:
    note = " Repeatable." if settings.get("multiple") else ""
    settings.setdefault("callback", _reject_empty)
    return click.option(name, *aliases, help=f"Select only {selection}.{note}", **settings)


_time_filter = partial(_filter, type=parse_time_or_age, metavar="TIME")

_COMMON_FILTERS = (
    _filter("--namespace", "tasks in this namespace"),
    _filter("--queue", "tasks in this queue"),
    _filter("--handler", "tasks for this handler"),
    _filter("--label", "tasks with this label", "labels", multiple=True, metavar="NAME=VALUE", callback=parse_pairs),
    _filter("--schedule", "tasks created by this schedule", metavar="NAMESPACE/NAME"),
)
STREAM_FILTERS = (*_COMMON_FILTERS, _filter("--state", "tasks in this state", type=click.Choice(STATES)))
FILTERS = (
    *_COMMON_FILTERS,
    _filter(
        "--state",
        f"tasks in this state: {', '.join(STATES)} or {WAITING}",
        type=click.Choice([*STATES, WAITING]),
        metavar="STATE",
    ),
    _filter(
        "--workflows",
        "workflows. Child workflows are omitted, except with --handler, --awaiting, --parent or --root",
        is_flag=True,
    ),
    _filter("--awaiting", "workflows that are waiting for this signal", metavar="SIGNAL"),
    _filter("--parent", "the children of this task", metavar="ID"),
    _filter("--root", "the descendants of this task, which has no parent", metavar="ID"),
    _filter("--state-reason", "tasks that are in their current state for this reason, such as `quota` or `paused`"),
    _filter("--error", "tasks whose last error has this type", metavar="TYPE"),
    _filter("--open-failures", "the failed tasks that `quorate task failures` counts", is_flag=True),
    _filter("--failure-group", "the tasks in this group of `quorate task failures`", metavar="GROUP"),
    _filter("--retried", "tasks that have had a manual retry", is_flag=True),
    _filter("--search", "tasks with this case-sensitive text in their handler name, key, last error or arguments"),
    _time_filter("--submitted-before", "tasks submitted before TIME (RFC 3339, or an age such as 36h)"),
    _time_filter("--submitted-after", "tasks submitted after TIME"),
    _time_filter("--ended-before", "tasks that finished before TIME"),
    _time_filter("--ended-after", "tasks that finished after TIME"),
)
