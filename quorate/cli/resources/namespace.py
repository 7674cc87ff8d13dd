"""The `quorate namespace` commands."""

from typing import Any, get_args

import click
import msgspec

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.client.resources.namespaces import NamespaceSettings, PauseKind

COLUMNS = ("name", "weight", "live_now", "live", "running_now", "running", "rate", "closed")
PAUSE_COLUMNS = ("kind", "name", "since", "principal", "why")
KINDS = get_args(PauseKind)


@click.group()
def namespaces() -> None:
    """Manage the quotas and weights of namespaces (tenants)."""


@namespaces.command("list")
@with_connection
def list_namespaces(connection: CliConnection) -> None:
    """List namespaces that have settings or unfinished tasks."""
    with connection.client() as client:
        connection.output.rows(COLUMNS, [msgspec.to_builtins(info) for info in client.namespaces.list()])


@namespaces.command()
@click.argument("name")
@with_connection
def show(connection: CliConnection, name: str) -> None:
    """Show a namespace's settings and current usage."""
    with connection.client() as client:
        connection.output.record(msgspec.to_builtins(client.namespaces.get(name)))


def _parse_weights(_ctx: click.Context, _param: click.Parameter, given: tuple[str, ...]) -> dict[str, int]:
    weights = {}
    for word in given:
        queue, _, weight = word.partition("=")
        if not queue or not weight.isdecimal():
            raise click.BadParameter(f"got {word!r}, expected queue=weight, e.g. vip=10")
        weights[queue] = int(weight)
    return weights


@namespaces.command("set")
@click.argument("name")
@click.option("--weight", type=click.IntRange(1), default=1, show_default=True, help="Of its share beside others.")
@click.option("--live", type=click.IntRange(1), help="At most so many tasks that have not ended.")
@click.option("--running", type=click.IntRange(1), help="At most so many attempts at once.")
@click.option("--rate", type=click.IntRange(1), help="At most so many submissions per second.")
@click.option("--burst", type=click.IntRange(1), help="Of them at once; default: as --rate.")
@click.option("--closed", is_flag=True, help="Take no submissions; what is there goes on.")
@click.option(
    "--queue", "queues", multiple=True, metavar="NAME=WEIGHT", callback=_parse_weights, help="May be given again."
)
@click.option("--retries", type=click.IntRange(0, 1_000), help="For tasks whose handler declares no rule.")
@with_connection
def set_namespace(connection: CliConnection, name: str, retries: int | None, **settings: Any) -> None:
    """Replace all settings of a namespace."""
    given: NamespaceSettings = {**settings, "retry": None if retries is None else {"max": retries}}  # type: ignore[typeddict-item]  # The option names match the keys.
    with connection.client() as client:
        connection.output.record(msgspec.to_builtins(client.namespaces.set(name, **given)))


@namespaces.command()
@click.argument("name")
@with_connection
def reset(connection: CliConnection, name: str) -> None:
    """Reset a namespace to weight 1 and no limits.

    Its tasks are not affected.
    """
    with connection.client() as client:
        client.namespaces.reset(name)
    connection.output.record({"name": name, "reset": True})


@click.command()
@click.argument("kind", type=click.Choice(KINDS))
@click.argument("name", default="")
@click.option("--why", default="", help="Shown with the pause.")
@with_connection
def pause(connection: CliConnection, kind: PauseKind, name: str, why: str) -> None:
    """Stop starting tasks in all or part of the cluster.

    Running tasks continue. Name a queue as NAMESPACE/QUEUE, and omit NAME to pause the whole cluster.
    """
    with connection.client() as client:
        connection.output.record(msgspec.to_builtins(client.pause(kind, name, reason=why)))


@click.command()
@click.argument("kind", type=click.Choice(KINDS))
@click.argument("name", default="")
@with_connection
def resume(connection: CliConnection, kind: PauseKind, name: str) -> None:
    """Remove a pause, if it exists."""
    with connection.client() as client:
        client.resume(kind, name)
    connection.output.record({"kind": kind, "name": name, "paused": False})


@click.command()
@with_connection
def pauses(connection: CliConnection) -> None:
    """List active pauses and their reasons."""
    with connection.client() as client:
        connection.output.rows(PAUSE_COLUMNS, [msgspec.to_builtins(info) for info in client.pauses()])


COMMANDS = {"namespaces": namespaces, "pause": pause, "resume": resume, "pauses": pauses}
