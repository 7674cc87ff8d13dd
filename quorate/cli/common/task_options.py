"""Task options shared by `submit`, `schedule set` and `island outbox put`.

An omitted option falls back to the default of the handler, the queue or the cluster.
"""

from collections.abc import Callable
from typing import Any, TypeVar

import click
import msgspec

C = TypeVar("C", bound=Callable[..., Any])


def parse_handler_call(_ctx: click.Context, _param: click.Parameter, given: str | None) -> dict[str, Any] | None:
    """Parse `HANDLER` or `HANDLER=JSON`, where the JSON holds the arguments."""
    if given is None:
        return None
    handler, equals, args = given.partition("=")
    try:
        return {"handler": handler, "args": msgspec.json.decode(args)} if equals else {"handler": handler}
    except msgspec.DecodeError as error:
        raise click.BadParameter(f"the arguments of {handler} are not JSON: {error}") from None


OPTIONS = (
    click.option(
        "--on-partition",
        type=click.Choice(["stop", "finish", "continue"]),
        help="What its peer does with it when it is cut off.",
    ),
    click.option(
        "--island",
        type=click.Choice(["wait", "run"]),
        help="Whether peers that are cut off may run what they took in.",
    ),
    click.option(
        "--on-conflict",
        type=click.Choice(["keep_majority", "keep_first", "keep_latest", "merge", "compensate", "ask"]),
        help="Whose result stands if an island and the cluster both dealt with it.",
    ),
    click.option("--merge", metavar="HANDLER", help="With --on-conflict merge: it makes one result of two."),
    click.option(
        "--compensate",
        metavar="HANDLER[=JSON]",
        callback=parse_handler_call,
        help="It undoes what an island did; its own arguments.",
    ),
)


def partition_options(command: C) -> C:
    """With these options."""
    for option in reversed(OPTIONS):
        command = option(command)
    return command
