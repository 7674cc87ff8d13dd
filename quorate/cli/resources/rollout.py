"""The `quorate rollout` commands."""

from typing import Any, Literal

import click
import msgspec

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.client.resources.rollouts import RollBackRule, RolloutFields, RolloutInfo

COLUMNS = ("name", "kind", "state", "percent", "value", "succeeded", "failed", "lost", "failed_percent", "mean_run")


def _variant_rows(rollout: RolloutInfo) -> list[dict[str, Any]]:
    """Return one table row for the old variant and one for the new."""
    common = {"name": rollout.name, "kind": rollout.kind, "state": rollout.state, "percent": rollout.percent}
    return [common | msgspec.to_builtins(variant) for variant in rollout.compared]


def _show(connection: CliConnection, rollout: RolloutInfo) -> None:
    """Print a rollout. A missing version is only a warning, because a rollout can start before the deployment."""
    connection.output.rows(COLUMNS, _variant_rows(rollout))
    for version in rollout.lacking:
        click.echo(
            f"No peer that is to run it has version {version} of {rollout.name} yet: tasks that get it wait.", err=True
        )


@click.group()
def rollouts() -> None:
    """Manage canary rollouts of handlers, plugins and flags."""


@rollouts.command()
@click.argument("name")
@click.argument("new", required=False)
@click.option(
    "--kind",
    type=click.Choice(["handler", "strategy", "policy", "flag"]),
    default="handler",
    help="What is rolled out.",
)
@click.option("--percent", type=float, default=5.0, show_default=True, help="Of the tasks.")
@click.option("--old", help="What the others get; else what all have now.")
@click.option("--namespace", "namespaces", multiple=True, help="Only tasks of this one; may be repeated.")
@click.option("--peer", "peers", multiple=True, help="Only on this peer; may be repeated.")
@click.option("--roll-back-at", type=int, metavar="PERCENT", help="Of its attempts failed: taken back by itself.")
@click.option("--failures", type=int, help="At least so many of them, 5 if not said.")
@click.option("--window", type=float, metavar="S", help="In which they are counted, 600 if not said.")
@with_connection
def start(
    connection: CliConnection,
    name: str,
    new: str | None,
    *,
    kind: Literal["handler", "strategy", "policy", "flag"],
    percent: float,
    old: str | None,
    namespaces: tuple[str, ...],
    peers: tuple[str, ...],
    roll_back_at: int | None,
    failures: int | None,
    window: float | None,
) -> None:
    """Start a rollout, or change its percentage.

    By default, NAME is a handler and NEW is its new version.
    """
    fields = RolloutFields(kind=kind, percent=percent, namespaces=namespaces, peers=peers)
    if old is not None:
        fields["old"] = old
    if roll_back_at is not None:
        fields["roll_back"] = rule = RollBackRule(percent=roll_back_at)
        if failures is not None:
            rule["failures"] = failures
        if window is not None:
            rule["window"] = window
    elif failures is not None or window is not None:
        raise click.UsageError("--failures and --window say when --roll-back-at counts: name that as well")
    with connection.client() as client:
        _show(connection, client.rollouts.start(name, new, **fields))


@rollouts.command()
@click.argument("name")
@click.option("--why", default="", help="Kept with the rollout.")
@with_connection
def promote(connection: CliConnection, name: str, why: str) -> None:
    """Use the new version for all tasks."""
    with connection.client() as client:
        _show(connection, client.rollouts.promote(name, why))


@rollouts.command()
@click.argument("name")
@click.option("--why", default="", help="Kept with the rollout.")
@with_connection
def rollback(connection: CliConnection, name: str, why: str) -> None:
    """Return all tasks to the old version immediately."""
    with connection.client() as client:
        _show(connection, client.rollouts.roll_back(name, why))


@rollouts.command()
@click.argument("name")
@with_connection
def show(connection: CliConnection, name: str) -> None:
    """Show a rollout and its history."""
    with connection.client() as client:
        connection.output.record(msgspec.to_builtins(client.rollouts.get(name)))


@rollouts.command("list")
@with_connection
def list_rollouts(connection: CliConnection) -> None:
    """List rollouts and compare their old and new versions."""
    with connection.client() as client:
        connection.output.rows(COLUMNS, [row for info in client.rollouts.list() for row in _variant_rows(info)])


@rollouts.command()
@click.argument("name")
@with_connection
def delete(connection: CliConnection, name: str) -> None:
    """Delete a rollout, so that each peer uses its default."""
    with connection.client() as client:
        client.rollouts.delete(name)
    connection.output.record({"name": name, "deleted": True})


COMMANDS = {"rollouts": rollouts}
