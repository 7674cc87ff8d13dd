"""The `quorate task failures` command."""

from typing import Any

import click

from quorate.api.overview import MAX_FAILURE_GROUPS
from quorate.cli.common.connection import CliConnection, ClientCommand
from quorate.cli.common.help import examples
from quorate.cli.common.output import warn

COLUMNS = ("count", "handler", "failed_call", "error", "latest_at", "group")


@click.command(cls=ClientCommand, epilog=examples("task failures", "task failures --namespace shop"))
@click.option("--namespace", help="Count only the tasks in this namespace.")
@click.option("--limit", type=click.IntRange(1, MAX_FAILURE_GROUPS), default=100, help="Maximum number of groups.")
def failures(connection: CliConnection, namespace: str | None, limit: int) -> None:
    """Group the failed tasks that await a retry.

    A workflow counts once, with its failed call as the cause. To list or retry the tasks of a group, pass the last
    column to `quorate task list` or `quorate task bulk retry` as --failure-group.

    A workflow whose compensation has failed is held and not failed, so it is only mentioned in a warning.

    In a sharded cluster, the command covers one shard. Select it with --namespace or --shard.
    """
    client = connection.client()
    summary = client.diagnostics.open_failures(namespace=namespace, limit=limit)
    if connection.output.is_json:
        connection.output.document(summary)
    elif summary.groups:
        click.echo(f"Open failures: {summary.total:,}")
        connection.output.rows(COLUMNS, summary.groups, _to_row)
    else:
        click.echo("There are no open failures.")
    if len(summary.groups) < summary.total_groups:
        warn(f"Only the largest {len(summary.groups):,} of {summary.total_groups:,} groups are shown. Raise --limit.")
    if summary.truncated:
        warn(f"Only the latest {summary.total:,} failures were counted. There may be more.")
    filters: dict[str, Any] = {"namespace": namespace, "state": "held", "reason": "needs_intervention"}
    if any(client.tasks(**filters)):
        warn("Some tasks are held after an error, and need intervention. Run `quorate task list --state held`.")


def _to_row(group: dict[str, Any]) -> dict[str, Any]:
    cause = group["cause"] or {"handler": "", "error": group["error"]}
    return group | {"failed_call": cause["handler"], "error": cause["error"], "group": group["name"]}
