"""Command options that are derived from the fields of a request of the HTTP API, such as `TaskRequest`.

An omitted option is not sent, so the default of the handler, the queue or the cluster applies.
"""

import re
from collections.abc import Callable, Mapping
from inspect import cleandoc
from typing import Any, cast

import click
import msgspec
from msgspec import inspect

from quorate.api.tasks import TaskRequest
from quorate.cli.common.options import Seconds, parse_pairs, with_options
from quorate.conversion.plain import decode_exact
from quorate.scheduling.model.options import InvalidOptionError
from quorate.scheduling.model.task import RETRY_PRESETS
from quorate.scheduling.placement.constraints import parse_constraints, parse_expressions


def _parse_handler_call(given: str) -> dict[str, Any]:
    """Parse `HANDLER` or `HANDLER=JSON`, where the JSON holds the arguments."""
    handler, equals, args = given.partition("=")
    try:
        return {"handler": handler, "args": decode_exact(args)} if equals else {"handler": handler}
    except msgspec.DecodeError as error:
        raise click.BadParameter(f"the arguments of {handler} are not JSON: {error}") from None


def _parse_partition(ctx: click.Context, param: click.Parameter, given: tuple[str, ...]) -> dict[str, Any]:
    pairs = parse_pairs(ctx, param, given)
    return {name: _parse_handler_call(value) if name == "compensate" else value for name, value in pairs.items()}


def _parse_time_or_seconds(given: str) -> float | str:
    return float(given) if given.replace(".", "", 1).isdecimal() else given


def _parse_weights(ctx: click.Context, param: click.Parameter, given: tuple[str, ...]) -> dict[str, Any]:
    return {name: click.INT(weight, param, ctx) for name, weight in parse_pairs(ctx, param, given).items()}


def _parse_constraints(_ctx: click.Context, _param: click.Parameter, given: tuple[str, ...]) -> dict[str, Any]:
    try:
        document = parse_expressions(given)
        parse_constraints(document)
    except InvalidOptionError as error:
        raise click.BadParameter(f"{error.field}: {error}" if error.field else str(error)) from None
    return document


def _parse_throttle(given: str) -> dict[str, Any]:
    key, _, running = given.rpartition("=")
    if not key or not running.isdecimal():
        raise click.BadParameter(f"got {given!r}, expected key=number, e.g. gateway=5")
    return {"key": key, "running": int(running)}


def _repeatable(metavar: str, callback: Callable[..., object], example: str) -> dict[str, Any]:
    return {"multiple": True, "metavar": metavar, "callback": callback, "note": f"For example, {example}. Repeatable."}


_TIME_OR_SECONDS = {"metavar": "SECONDS|TIME", "type": _parse_time_or_seconds}
_SYNTAX: dict[str, dict[str, Any]] = {
    "timeout": {"names": ("--attempt-timeout", "timeout_")},
    "deadline": _TIME_OR_SECONDS,
    "expires": _TIME_OR_SECONDS,
    "not_before": {"metavar": "TIME", "note": "For example, 2026-11-20T18:00:00Z."},
    "after": {"multiple": True, "metavar": "ID", "note": "Repeatable."},
    "on_failure": {"metavar": "HANDLER[=JSON]", "type": _parse_handler_call},
    "labels": {"names": ("--label", "labels"), **_repeatable("NAME=VALUE", parse_pairs, "team=billing")},
    "partition": _repeatable(
        "NAME=VALUE",
        _parse_partition,
        "Provisional: on_partition=stop|finish|continue, island=wait|run, on_conflict=POLICY, merge=HANDLER or "
        "compensate=HANDLER[=JSON]",
    ),
    "requires": _repeatable("NAME=AMOUNT", parse_pairs, "cpu=2 or memory=4GiB"),
    "where": _repeatable("NAME=VALUE", _parse_constraints, "region=eu-west or 'zone!=c'"),
    "prefer": _repeatable("NAME=VALUE", _parse_constraints, "region=eu-west"),
    "strategy": {"note": "Choose spread, round-robin, load, capability, geographic, cost or a plugin."},
    "throttle": {"metavar": "KEY=N", "type": _parse_throttle, "note": "At most N tasks with this KEY run at once."},
    "queues": {"names": ("--queue", "queues"), **_repeatable("NAME=WEIGHT", _parse_weights, "vip=10")},
    "namespaces": {"names": ("--namespace", "namespaces"), "multiple": True, "note": "Repeatable."},
    "peers": {"names": ("--peer", "peers"), "multiple": True, "note": "Repeatable."},
    "percent": {"metavar": "PERCENT"},
}
"""The options whose name or syntax does not follow from their field. A `note` is appended to the help text."""
RETRY_OPTIONS = (
    click.option("--retries", type=click.IntRange(0, 1_000), help="Maximum number of retries after handler errors."),
    click.option("--retry-preset", type=click.Choice(list(RETRY_PRESETS)), help="Use a predefined retry schedule."),
    click.option("--retry-on", metavar="ERRORS", help="Retry only these errors, such as 'GatewayDown:503;Timeout'."),
)


def request_options(request: type[msgspec.Struct], *excluded: str) -> Callable[[Any], Any]:
    """Add an option for each field of a request that is not `excluded`. `collect_fields` reads the values."""
    descriptions = dict(re.findall(r"^ +(\w+): (.*(?:\n {8}.*)*)", cleandoc(request.__doc__ or ""), re.MULTILINE))
    options: list[Callable[[Any], Any]] = []
    for field in cast(inspect.StructType, inspect.type_info(request)).fields:
        if field.name in excluded:
            continue
        settings = _describe_type(field.type) | _SYNTAX.get(field.name, {})
        names = settings.pop("names", [f"--{field.name.replace('_', '-')}"])
        default = f"Defaults to {field.default}." if field.default and field.default is not msgspec.NODEFAULT else ""
        text = f"{descriptions.get(field.name, '')} {default} {settings.pop('note', '')}"
        option = click.option(*names, help=" ".join(text.split()), **settings)
        options += RETRY_OPTIONS if field.name == "retry" else [option]
    return with_options(options)


def task_options(*excluded: str) -> Callable[[Any], Any]:
    return request_options(TaskRequest, "handler", "args", "key", "ref", "traceparent", *excluded)


def _describe_type(kind: inspect.Type) -> dict[str, Any]:
    match kind:
        case inspect.Metadata(inner) | inspect.UnionType((inner, inspect.NoneType())):
            return _describe_type(inner)
        case inspect.BoolType():
            return {"is_flag": True, "default": None}
        case inspect.IntType(ge=low, le=high):
            return {"type": click.IntRange(low, high)}
        case inspect.FloatType(ge=low):
            return {"type": Seconds(low or 0)}
        case inspect.LiteralType(values):
            return {"type": click.Choice([str(value) for value in values])}
    return {}


def drop_unset(options: Mapping[str, Any]) -> Any:
    """Return the options that the user has set, under the names of their fields."""
    return {name.rstrip("_"): value for name, value in options.items() if value not in (None, (), {})}


def collect_fields(options: Mapping[str, Any]) -> Any:
    """Like `drop_unset`, for a request whose `retry` field has several options."""
    given = drop_unset(options)
    names = {"retries": "max", "retry_preset": "preset", "retry_on": "on"}
    retry = {field: given.pop(name) for name, field in names.items() if name in given}
    return given | {"retry": retry} if retry else given
