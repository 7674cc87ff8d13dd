"""Task options shared by `submit`, `schedule set` and `submit --outbox`.

An omitted option falls back to the default of the handler, the queue or the cluster.
"""

from typing import Any

import click
import msgspec

from quorate.conversion.plain import decode_exact
from quorate.scheduling.placement.constraints import InvalidConstraintError, parse_constraints, parse_expressions


def parse_handler_call(_ctx: click.Context, _param: click.Parameter, given: str | None) -> dict[str, Any] | None:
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
        options[name] = parse_handler_call(ctx, param, value) if name == "compensate" else value
    return options or None


def parse_time_or_seconds(_ctx: click.Context, _param: click.Parameter, given: str | None) -> float | str | None:
    return float(given) if given is not None and given.replace(".", "", 1).isdecimal() else given


EXPIRES = click.option(
    "--expires",
    metavar="SECONDS|TIME",
    callback=parse_time_or_seconds,
    help="Cancel the task if it has not started within this many seconds, or by this time.",
)
UNIQUE_OPTIONS = (
    click.option(
        "--unique-key",
        metavar="KEY",
        help="If an unfinished task of this handler has the same KEY, use that task instead of creating another.",
    ),
    click.option("--debounce", type=float, metavar="SECONDS", help="Let a duplicate replace the task for this long."),
    click.option("--debounce-max", type=float, metavar="SECONDS", help="Limit the total wait of a debounced task."),
)
DELAY = click.option(
    "--delay",
    type=click.FloatRange(min=0),
    metavar="SECONDS",
    help="Start no earlier than this long after the cluster accepts the task.",
)
PARTITION = click.option(
    "--partition",
    multiple=True,
    metavar="NAME=VALUE",
    callback=_parse_partition,
    help=(
        "Behavior in a network partition: on_partition=stop|finish|continue, island=wait|run, on_conflict=POLICY, "
        "merge=HANDLER or compensate=HANDLER[=JSON]. Repeatable."
    ),
)


TASK_OPTIONS = (
    click.option("--priority", type=click.IntRange(-100, 100), help="Tasks with a higher priority start first."),
    click.option("--queue", help="Queue to submit to."),
    click.option("--retries", type=click.IntRange(0, 1_000), help="Maximum number of retries after handler errors."),
    click.option(
        "--attempt-timeout",
        "timeout_",
        type=click.FloatRange(min=0),
        metavar="SECONDS",
        help="Time limit per attempt, or 0 for no limit.",
    ),
    click.option(
        "--total-timeout",
        type=click.FloatRange(min=0),
        metavar="SECONDS",
        help="Time limit from submission to completion, including retries.",
    ),
    EXPIRES,
    click.option(
        "--at-deadline",
        type=click.Choice(["nothing", "cancel", "escalate"]),
        help="What happens at the deadline. `escalate` gives the task the highest priority.",
    ),
    click.option(
        "--allow-unknown-handler",
        is_flag=True,
        default=None,
        help="Accept the task even if no peer has registered its handler yet.",
    ),
)


def parse_amounts(_ctx: click.Context, _param: click.Parameter, given: tuple[str, ...]) -> dict[str, str]:
    amounts: dict[str, str] = {}
    for word in given:
        name, equals, amount = word.partition("=")
        if not equals or not amount:
            raise click.BadParameter(f"got {word!r}, expected NAME=AMOUNT, e.g. cpu=2")
        if name in amounts:
            raise click.BadParameter(f"resource {name!r} is given more than once")
        amounts[name] = amount
    return amounts


def parse_constraint_options(_ctx: click.Context, _param: click.Parameter, given: tuple[str, ...]) -> dict[str, Any]:
    try:
        document = parse_expressions(given)
        parse_constraints(document)
    except InvalidConstraintError as error:
        raise click.BadParameter(str(error)) from None
    return document
