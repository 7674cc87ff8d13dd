"""The `quorate rollout` commands."""

from typing import Any

import click
import msgspec

from quorate.api.rollouts import RolloutInfo, RolloutRequest
from quorate.cli.common.connection import CliConnection, ClientGroup
from quorate.cli.common.help import examples
from quorate.cli.common.options import REASON, Seconds
from quorate.cli.common.output import warn
from quorate.cli.common.request_options import drop_unset, request_options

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
        warn(f"No peer in the rollout has version {version} of {info.name} yet. Tasks assigned to it will wait.")


@click.group(cls=ClientGroup)
def rollout() -> None:
    """Manage canary rollouts of code and flags (provisional)."""


@rollout.command(
    epilog=examples(
        "rollout start shop.price 2 --percent 10 --rollback-at 20",
        "rollout start new-checkout --kind flag --percent 50",
    )
)
@click.argument("name")
@click.argument("new", required=False)
@request_options(RolloutRequest, "new", "auto_rollback")
@click.option("--rollback-at", type=int, metavar="PERCENT", help="Roll back automatically at this failure rate.")
@click.option("--failures", type=int, help="Minimum number of failures for an automatic rollback (default: 5).")
@click.option("--window", type=Seconds(0), help="Period over which failures are counted (default: 600).")
def start(connection: CliConnection, name: str, new: str | None, rollback_at: int | None, **options: Any) -> None:
    """Start a rollout, or replace its settings.

    By default, NAME is a handler and NEW is its new version. To change the percentage, repeat the command with all of
    its options: an omitted --rollback-at, --namespace or --peer no longer applies.
    """
    fields = drop_unset(options)
    rule = {threshold: fields.pop(threshold) for threshold in ("failures", "window") if threshold in fields}
    if rollback_at is not None:
        fields["auto_rollback"] = {"percent": rollback_at, **rule}
    elif rule:
        raise click.UsageError("--failures and --window require --rollback-at")
    _show(connection, connection.client().rollouts.start(name, new, **fields))


@rollout.command(epilog=examples("rollout promote shop.price"))
@click.argument("name")
@REASON
def promote(connection: CliConnection, name: str, reason: str) -> None:
    """Use the new version for all tasks."""
    _show(connection, connection.client().rollouts.promote(name, reason))


@rollout.command(epilog=examples("rollout rollback shop.price --reason 'wrong totals'"))
@click.argument("name")
@REASON
def rollback(connection: CliConnection, name: str, reason: str) -> None:
    """Return all tasks to the old version immediately."""
    _show(connection, connection.client().rollouts.rollback(name, reason))


@rollout.command(epilog=examples("rollout show shop.price"))
@click.argument("name")
def show(connection: CliConnection, name: str) -> None:
    """Show a rollout and its history."""
    connection.output.record(connection.client().rollouts.get(name))


@rollout.command("list")
def list_rollouts(connection: CliConnection) -> None:
    """List rollouts and compare their old and new versions."""
    rollouts = connection.client().rollouts.list()
    connection.output.rows(COLUMNS, [row for info in rollouts for row in _variant_rows(info)])


@rollout.command(epilog=examples("rollout delete shop.price"))
@click.argument("name")
def delete(connection: CliConnection, name: str) -> None:
    """Delete a rollout.

    Each peer then uses its own default version of the handler, plugin or flag.
    """
    connection.client().rollouts.delete(name)
    connection.output.record({"name": name, "deleted": True})
