"""The `quorate namespace` commands."""

from typing import Any

import click

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.help import examples
from quorate.client.resources.namespaces import NamespaceSettings

COLUMNS = ("name", "weight", "live_now", "live", "running_now", "running", "rate", "burst", "queues", "closed")


@click.group()
def namespace() -> None:
    """Manage the quotas and weights of namespaces (tenants)."""


@namespace.command("list")
@with_connection
def list_namespaces(connection: CliConnection) -> None:
    """List namespaces that have settings or unfinished tasks."""
    connection.output.rows(COLUMNS, connection.client().namespaces.list())


def _parse_weights(_ctx: click.Context, _param: click.Parameter, given: tuple[str, ...]) -> dict[str, int]:
    weights = {}
    for word in given:
        queue, _, weight = word.partition("=")
        if not queue or not weight.isdecimal():
            raise click.BadParameter(f"got {word!r}, expected queue=weight, e.g. vip=10")
        weights[queue] = int(weight)
    return weights


@namespace.command("set", epilog=examples("namespace set shop --weight 3 --running 100 --queue vip=10"))
@click.argument("name")
@click.option(
    "--weight",
    type=click.IntRange(1),
    default=1,
    show_default=True,
    help="Fair-share weight. When namespaces compete for workers, they start tasks in proportion to their weights.",
)
@click.option("--live", type=click.IntRange(1), help="Maximum number of unfinished tasks.")
@click.option("--running", type=click.IntRange(1), help="Maximum number of running tasks.")
@click.option("--rate", type=click.IntRange(1), help="Maximum submissions per second.")
@click.option("--burst", type=click.IntRange(1), help="Maximum submissions in a burst (default: the rate).")
@click.option("--blob-bytes", type=click.IntRange(1), help="Maximum total size of large arguments and results.")
@click.option("--closed", is_flag=True, help="Reject new submissions. Existing tasks continue.")
@click.option(
    "--queue",
    "queues",
    multiple=True,
    metavar="NAME=WEIGHT",
    callback=_parse_weights,
    help="Weight of a queue within the namespace. Repeatable.",
)
@click.option(
    "--retries", type=click.IntRange(0, 1_000), help="Default number of retries for handlers without a retry policy."
)
@with_connection
def set_namespace(connection: CliConnection, name: str, retries: int | None, **settings: Any) -> None:
    """Replace all settings of a namespace."""
    given: NamespaceSettings = {**settings, "retry": None if retries is None else {"max": retries}}  # type: ignore[typeddict-item]  # The option names match the keys.
    connection.output.record(connection.client().namespaces.set(name, **given))


@namespace.command(epilog=examples("namespace reset shop"))
@click.argument("name")
@with_connection
def reset(connection: CliConnection, name: str) -> None:
    """Reset a namespace to weight 1 and no limits.

    Its tasks are not affected.
    """
    connection.client().namespaces.reset(name)
    connection.output.record({"name": name, "reset": True})
