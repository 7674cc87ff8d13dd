"""Commands about one task, and the list of them."""

from typing import Any

import click
import msgspec

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.filters import FILTERS, with_options
from quorate.cli.common.output import format_value
from quorate.client.protocol.responses import TaskInfo

COLUMNS = ("id", "state", "handler", "attempt", "peer", "submitted_at", "ended_at", "reason")
CONSISTENCY = click.option(
    "--consistency",
    type=click.Choice(["linearizable", "stale"]),
    default="linearizable",
    show_default=True,
    help="stale: what the peer that answers has, also without a quorum.",
)


def told(task: TaskInfo) -> dict[str, Any]:
    """A task as it is printed."""
    fields: dict[str, Any] = msgspec.to_builtins(task)
    return fields


@click.command()
@click.argument("task", metavar="ID")
@CONSISTENCY
@with_connection
def get(connection: CliConnection, task: str, consistency: Any) -> None:
    """Show a task."""
    with connection.client() as client:
        connection.output.record(told(client.task(task, consistency)))


@click.command("list")
@with_options(FILTERS)
@click.option("--limit", type=click.IntRange(1, 1_000_000), default=100, show_default=True, help="At most so many.")
@CONSISTENCY
@with_connection
def list_tasks(connection: CliConnection, limit: int, **filters: Any) -> None:
    """List tasks, live ones and history, newest first."""
    from itertools import islice

    with connection.client() as client:
        found = [told(task) for task in islice(client.tasks(**filters), limit)]
    connection.output.rows(COLUMNS, found)


@click.command()
@click.argument("task", metavar="ID")
@click.option("--reason", default="", help="Shown with the task.")
@with_connection
def cancel(connection: CliConnection, task: str, reason: str) -> None:
    """Cancel a task, in whatever state; a running handler is told."""
    with connection.client() as client:
        connection.output.record(told(client.cancel(task, reason)))


@click.command()
@click.argument("task", metavar="ID")
@click.option("--not-before", metavar="TIME", help="Another earliest time, e.g. 2026-11-20T18:00:00Z.")
@with_connection
def ready(connection: CliConnection, task: str, not_before: str | None) -> None:
    """Let a held task go, perhaps later."""
    with connection.client() as client:
        connection.output.record(told(client.ready(task, not_before)))


@click.command()
@click.argument("task", metavar="ID")
@with_connection
def retry(connection: CliConnection, task: str) -> None:
    """Give a failed task a fresh round of attempts."""
    with connection.client() as client:
        connection.output.record(told(client.retry(task)))


@click.command()
@click.argument("task", metavar="ID")
@with_connection
def why(connection: CliConnection, task: str) -> None:
    """Say why a task is where it is."""
    with connection.client() as client:
        told = client.why(task)
    if connection.output.is_json:
        connection.output.document(told)
        return
    reason = f" ({told['reason']})" if told.get("reason") else ""
    click.echo(f"{told['id']}  {told['state']}{reason}")
    click.echo(format_value(told["why"]))
    if told.get("expected_start"):
        click.echo(f"Expected start: {told['expected_start']}")
    if told.get("waits_for"):
        connection.output.rows(("id", "state", "reason", "handler", "attempt", "expected_s"), told["waits_for"])
    if told.get("peers"):
        connection.output.rows(("peer", "obstacle", "missing"), told["peers"])


COMMANDS = {"get": get, "list": list_tasks, "cancel": cancel, "ready": ready, "retry": retry, "why": why}
