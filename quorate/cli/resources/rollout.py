"""The `quorate rollout` commands."""

from typing import Any, Literal

import click
import msgspec

from quorate.api.rollouts import RolloutInfo
from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.help import examples
from quorate.cli.common.options import REASON
from quorate.client.resources.rollouts import AutoRollback, RolloutFields

COLUMNS = ("name", "kind", "state", "percent", "value", "succeeded", "failed", "lost", "failed_percent", "mean_run")


def _variant_rows(info: RolloutInfo) -> list[dict[str, Any]]:
    """Return two table rows for a rollout: the statistics of the old version and those of the new version."""
    common = {"name": info.name, "kind": info.kind, "state": info.state, "percent": info.percent}
    return [common | msgspec.to_builtins(variant) for variant in info.variants]


def _show(connection: CliConnection, info: RolloutInfo) -> None:
    """Print a rollout, and warn if no peer has the handler version that it needs.

    This is not an error, because a rollout may be started before the new code is deployed.
    """
    connection.output.rows(COLUMNS, _variant_rows(info))
    for version in info.missing_versions:
        click.echo(
            (f"No peer in the rollout has version {version} of {info.name} yet. Tasks assigned to it will wait."),
            err=True,
        )


@click.group()
def rollout() -> None:
    """Manage canary rollouts of handlers, plugins and flags."""


@rollout.command(
    epilog=examples(
        "rollout start shop.price 2 --percent 10 --rollback-at 20",
        "rollout start new-checkout --kind flag --percent 50",
    )
)
@click.argument("name")
@click.argument("new", required=False)
@click.option(
    "--kind",
    type=click.Choice(["handler", "strategy", "policy", "flag"]),
    default="handler",
    help="What to roll out (default: handler).",
)
@click.option(
    "--percent", type=float, default=5.0, show_default=True, help="Percentage of tasks that get the new version."
)
@click.option("--old", help="Version for the tasks that do not get the new version (default: the version now in use).")
@click.option("--namespace", "namespaces", multiple=True, help="Limit the rollout to this namespace. Repeatable.")
@click.option("--peer", "peers", multiple=True, help="Limit the rollout to this peer. Repeatable.")
@click.option(
    "--rollback-at",
    type=int,
    metavar="PERCENT",
    help="Roll back automatically when the new version reaches this failure rate.",
)
@click.option("--failures", type=int, help="Minimum number of failures for an automatic rollback (default: 5).")
@click.option("--window", type=float, metavar="SECONDS", help="Period over which failures are counted (default: 600).")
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
    rollback_at: int | None,
    failures: int | None,
    window: float | None,
) -> None:
    """Start a rollout, or replace its settings.

    By default, NAME is a handler and NEW is its new version. To change the percentage, repeat the command with all of
    its options: an omitted --rollback-at, --namespace or --peer no longer applies.
    """
    fields = RolloutFields(kind=kind, percent=percent, namespaces=namespaces, peers=peers)
    if old is not None:
        fields["old"] = old
    if rollback_at is not None:
        fields["auto_rollback"] = rule = AutoRollback(percent=rollback_at)
        if failures is not None:
            rule["failures"] = failures
        if window is not None:
            rule["window"] = window
    elif failures is not None or window is not None:
        raise click.UsageError("--failures and --window require --rollback-at")
    _show(connection, connection.client().rollouts.start(name, new, **fields))


@rollout.command(epilog=examples("rollout promote shop.price"))
@click.argument("name")
@REASON
@with_connection
def promote(connection: CliConnection, name: str, reason: str) -> None:
    """Use the new version for all tasks."""
    _show(connection, connection.client().rollouts.promote(name, reason))


@rollout.command(epilog=examples("rollout rollback shop.price --reason 'wrong totals'"))
@click.argument("name")
@REASON
@with_connection
def rollback(connection: CliConnection, name: str, reason: str) -> None:
    """Return all tasks to the old version immediately."""
    _show(connection, connection.client().rollouts.rollback(name, reason))


@rollout.command(epilog=examples("rollout show shop.price"))
@click.argument("name")
@with_connection
def show(connection: CliConnection, name: str) -> None:
    """Show a rollout and its history."""
    connection.output.record(connection.client().rollouts.get(name))


@rollout.command("list")
@with_connection
def list_rollouts(connection: CliConnection) -> None:
    """List rollouts and compare their old and new versions."""
    connection.output.rows(
        COLUMNS, [row for info in connection.client().rollouts.list() for row in _variant_rows(info)]
    )


@rollout.command(epilog=examples("rollout delete shop.price"))
@click.argument("name")
@with_connection
def delete(connection: CliConnection, name: str) -> None:
    """Delete a rollout.

    Each peer then uses its own default version of the handler, plugin or flag.
    """
    connection.client().rollouts.delete(name)
    connection.output.record({"name": name, "deleted": True})
