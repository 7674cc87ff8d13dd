"""The `quorate task` commands."""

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
    """List unfinished and finished tasks, newest first."""
    from itertools import islice

    with connection.client() as client:
        found = [told(task) for task in islice(client.tasks(**filters), limit)]
    connection.output.rows(COLUMNS, found)


@click.command()
@click.argument("task", metavar="ID")
@click.option("--reason", default="", help="Shown with the task.")
@with_connection
def cancel(connection: CliConnection, task: str, reason: str) -> None:
    """Cancel a task.

    If the task is running, its handler receives a cancellation signal.
    """
    with connection.client() as client:
        connection.output.record(told(client.cancel(task, reason)))


@click.command()
@click.argument("task", metavar="ID")
@click.option("--not-before", metavar="TIME", help="Another earliest time, e.g. 2026-11-20T18:00:00Z.")
@with_connection
def ready(connection: CliConnection, task: str, not_before: str | None) -> None:
    """Release a held task so that it can run."""
    with connection.client() as client:
        connection.output.record(told(client.ready(task, not_before)))


@click.command()
@click.argument("task", metavar="ID")
@with_connection
def retry(connection: CliConnection, task: str) -> None:
    """Retry a failed task, and reset its retry count."""
    with connection.client() as client:
        connection.output.record(told(client.retry(task)))


@click.command()
@click.argument("task", metavar="ID")
@with_connection
def why(connection: CliConnection, task: str) -> None:
    """Explain why a task is in its current state."""
    with connection.client() as client:
        explanation = client.why(task)
    if connection.output.is_json:
        connection.output.document(explanation)
        return
    reason = f" ({explanation['reason']})" if explanation.get("reason") else ""
    click.echo(f"{explanation['id']}  {explanation['state']}{reason}")
    click.echo(format_value(explanation["why"]))
    if explanation.get("expected_start"):
        click.echo(f"Expected start: {explanation['expected_start']}")
    if explanation.get("waits_for"):
        connection.output.rows(("id", "state", "reason", "handler", "attempt", "expected_s"), explanation["waits_for"])
    if explanation.get("peers"):
        connection.output.rows(("peer", "obstacle", "missing"), explanation["peers"])


COMMANDS = {"get": get, "list": list_tasks, "cancel": cancel, "ready": ready, "retry": retry, "why": why}
