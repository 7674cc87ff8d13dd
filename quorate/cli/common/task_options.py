"""The task options of `submit` and `schedule set`, derived from the fields of `TaskRequest`.

An omitted option falls back to the default of the handler, the queue or the cluster.
"""

import re
from collections.abc import Callable, Mapping
from inspect import cleandoc
from typing import Any, cast

import click
import msgspec
from msgspec import inspect

from quorate.api.tasks import TaskRequest
from quorate.cli.common.options import parse_labels, with_options
from quorate.conversion.plain import decode_exact
from quorate.scheduling.model.task import RETRY_PRESETS
from quorate.scheduling.placement.constraints import InvalidConstraintError, parse_constraints, parse_expressions


def _parse_handler_call(_ctx: click.Context, _param: click.Parameter, given: str | None) -> dict[str, Any] | None:
    """Parse `HANDLER` or `HANDLER=JSON`, where the JSON holds the arguments."""
    if given is None:
        return None
    handler, equals, args = given.partition("=")
    try:
        return {"handler": handler, "args": decode_exact(args)} if equals else {"handler": handler}
    except msgspec.DecodeError as error:
        raise click.BadParameter(f"the arguments of {handler} are not JSON: {error}") from None


def _parse_partition(ctx: click.Context, param: click.Parameter, given: tuple[str, ...]) -> dict[str, Any] | None:
    options: dict[str, Any] = {}
    for item in given:
        name, _, value = item.partition("=")
        if not value:
            raise click.BadParameter(f"got {item!r}, expected NAME=VALUE, such as island=run")
        options[name] = _parse_handler_call(ctx, param, value) if name == "compensate" else value
    return options or None


def _parse_time_or_seconds(_ctx: click.Context, _param: click.Parameter, given: str | None) -> float | str | None:
    return float(given) if given is not None and given.replace(".", "", 1).isdecimal() else given


def _parse_amounts(_ctx: click.Context, _param: click.Parameter, given: tuple[str, ...]) -> dict[str, str]:
    amounts: dict[str, str] = {}
    for word in given:
        name, equals, amount = word.partition("=")
        if not equals or not amount:
            raise click.BadParameter(f"got {word!r}, expected NAME=AMOUNT, e.g. cpu=2")
        if name in amounts:
            raise click.BadParameter(f"resource {name!r} is given more than once")
        amounts[name] = amount
    return amounts


def _parse_constraints(_ctx: click.Context, _param: click.Parameter, given: tuple[str, ...]) -> dict[str, Any]:
    try:
        document = parse_expressions(given)
        parse_constraints(document)
    except InvalidConstraintError as error:
        raise click.BadParameter(str(error)) from None
    return document


def _parse_throttle(_ctx: click.Context, _param: click.Parameter, given: str | None) -> dict[str, Any] | None:
    if given is None:
        return None
    key, _, running = given.rpartition("=")
    if not key or not running.isdecimal():
        raise click.BadParameter(f"got {given!r}, expected key=number, e.g. gateway=5")
    return {"key": key, "running": int(running)}


def _repeatable(metavar: str, callback: Callable[..., object], example: str) -> dict[str, Any]:
    return {"multiple": True, "metavar": metavar, "callback": callback, "note": f"For example, {example}. Repeatable."}


_TIME_OR_SECONDS = {"metavar": "SECONDS|TIME", "callback": _parse_time_or_seconds}
_SYNTAX: dict[str, dict[str, Any]] = {
    "timeout": {"names": ("--attempt-timeout", "timeout_"), "note": "0 means no limit."},
    "deadline": _TIME_OR_SECONDS,
    "expires": _TIME_OR_SECONDS,
    "not_before": {"metavar": "TIME", "note": "For example, 2026-11-20T18:00:00Z."},
    "after": {"multiple": True, "metavar": "ID", "note": "Repeatable."},
    "on_failure": {"metavar": "HANDLER[=JSON]", "callback": _parse_handler_call},
    "labels": {"names": ("--label", "labels"), **_repeatable("NAME=VALUE", parse_labels, "team=billing")},
    "partition": _repeatable(
        "NAME=VALUE",
        _parse_partition,
        "on_partition=stop|finish|continue, island=wait|run, on_conflict=POLICY, merge=HANDLER or "
        "compensate=HANDLER[=JSON]",
    ),
    "requires": _repeatable("NAME=AMOUNT", _parse_amounts, "cpu=2 or memory=4GiB"),
    "where": _repeatable("NAME=VALUE", _parse_constraints, "region=eu-west or 'zone!=c'"),
    "prefer": _repeatable("NAME=VALUE", _parse_constraints, "region=eu-west"),
    "strategy": {"note": "Choose spread, round-robin, load, capability, geographic, cost or a plugin."},
    "throttle": {"metavar": "KEY=N", "callback": _parse_throttle, "note": "At most N tasks with this KEY run at once."},
}
"""The options whose name or syntax does not follow from their field. A `note` is appended to the help text."""
_RETRY_OPTIONS = (
    click.option("--retries", type=click.IntRange(0, 1_000), help="Maximum number of retries after handler errors."),
    click.option("--retry-preset", type=click.Choice(list(RETRY_PRESETS)), help="Use a predefined retry schedule."),
    click.option("--retry-on", metavar="ERRORS", help="Retry only these errors, such as 'GatewayDown:503;Timeout'."),
)
_NOT_OPTIONS = ("handler", "args", "key", "ref", "traceparent", "retry")


def task_options(*excluded: str) -> Callable[[Any], Any]:
    """Add an option for each field of `TaskRequest` that is not `excluded`. `collect_task_fields` reads the values."""
    descriptions = dict(re.findall(r"^ +(\w+): (.*(?:\n {8}.*)*)", cleandoc(TaskRequest.__doc__ or ""), re.MULTILINE))
    fields = cast(inspect.StructType, inspect.type_info(TaskRequest)).fields
    options = [
        _build_option(field, " ".join(descriptions.get(field.name, "").split()))
        for field in fields
        if field.name not in (*_NOT_OPTIONS, *excluded)
    ]
    return with_options((*_RETRY_OPTIONS, *options))


def _build_option(field: inspect.Field, description: str) -> Callable[[Any], Any]:
    settings = _describe_type(field.type) | _SYNTAX.get(field.name, {})
    names = settings.pop("names", [f"--{field.name.replace('_', '-')}"])
    text = f"{description} {settings.pop('note', '')}".strip()
    return click.option(*names, help=text, **settings)


def _describe_type(kind: inspect.Type) -> dict[str, Any]:
    match kind:
        case inspect.Metadata(inner) | inspect.UnionType((inner, inspect.NoneType())):
            return _describe_type(inner)
        case inspect.BoolType():
            return {"is_flag": True, "default": None}
        case inspect.IntType(ge=low, le=high):
            return {"type": click.IntRange(low, high)}
        case inspect.FloatType(ge=low):
            return {"type": click.FloatRange(low), "metavar": "SECONDS"}
        case inspect.LiteralType(values):
            return {"type": click.Choice([str(value) for value in values])}
    return {}


def collect_task_fields(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a task request for the options that the user has set."""
    given = {name.rstrip("_"): value for name, value in options.items() if value not in (None, (), {})}
    names = {"retries": "max", "retry_preset": "preset", "retry_on": "on"}
    retry = {field: given.pop(name) for name, field in names.items() if name in given}
    return given | {"retry": retry} if retry else given
