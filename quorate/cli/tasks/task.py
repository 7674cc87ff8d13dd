"""The `quorate task` commands."""

import shutil
import sys
from itertools import islice
from typing import Any

import click

from quorate.api.tasks import TaskInfo
from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.filters import FILTERS
from quorate.cli.common.help import examples
from quorate.cli.common.options import CONSISTENCY, LIMIT, REASON, with_options
from quorate.cli.common.output import format_value, to_dict
from quorate.cli.tasks.bulk import bulk
from quorate.cli.tasks.checkpoint import checkpoint
from quorate.cli.tasks.placement import placement
from quorate.cli.tasks.wait import wait

COLUMNS = ("id", "state", "handler", "attempt", "peer", "submitted_at", "ended_at", "reason")
FULL_TABLE_WIDTH = 150


def _print_task(connection: CliConnection, info: TaskInfo) -> None:
    """Print a task. Unless the output is JSON, omit the fields that have their default value."""
    fields = to_dict(info)
    if not connection.output.is_json:
        defaults = to_dict(TaskInfo(id="", state=info.state)) | {"state": None}
        fields = {name: value for name, value in fields.items() if value != defaults.get(name)}
    connection.output.record(fields)


@click.group(commands=[wait, placement, checkpoint, bulk])
def task() -> None:
    """Inspect and control tasks."""


@task.command(epilog=examples("task show 01JD2X5Q8ZK4M7N9P3R6T1V0WB"))
@click.argument("task_id", metavar="ID")
@CONSISTENCY
@with_connection
def show(connection: CliConnection, task_id: str, consistency: Any) -> None:
    """Show a task.

    Fields that have their default value appear only in JSON output.
    """
    with connection.client() as client:
        _print_task(connection, client.task(task_id).info(consistency))


@task.command(
    "list",
    epilog=examples("task list --state failed --ended-after 1h", "task list --parent 01JD2X5Q8ZK4M7N9P3R6T1V0WB"),
)
@with_options(FILTERS)
@LIMIT
@CONSISTENCY
@with_connection
def list_tasks(connection: CliConnection, limit: int, state_reason: str | None, **filters: Any) -> None:
    """List unfinished and finished tasks, newest first."""
    filters["reason"] = state_reason
    with connection.client() as client:
        found = [to_dict(info) for info in islice(client.tasks(**filters), limit)]
    terminal_width = shutil.get_terminal_size().columns if sys.stdout.isatty() else None
    connection.output.rows(choose_columns(found, terminal_width), found)


def choose_columns(tasks: list[dict[str, Any]], terminal_width: int | None) -> list[str]:
    """Choose the columns of a task list. A narrow terminal omits the details that `task show` prints."""
    if terminal_width is not None and terminal_width < FULL_TABLE_WIDTH:
        columns, optional = ["id", "state", "handler"], ["reason", "error"]
    else:
        columns, optional = list(COLUMNS), ["error"]
    return columns + [name for name in optional if any(info.get(name) for info in tasks)]


@task.command(epilog=examples("task cancel 01JD2X5Q8ZK4M7N9P3R6T1V0WB --reason duplicate"))
@click.argument("task_id", metavar="ID")
@REASON
@with_connection
def cancel(connection: CliConnection, task_id: str, reason: str) -> None:
    """Cancel a task.

    If the task is running, its handler receives a cancellation signal.
    """
    with connection.client() as client:
        _print_task(connection, client.cancel(task_id, reason))


@task.command(epilog=examples("task ready 01JD2X5Q8ZK4M7N9P3R6T1V0WB"))
@click.argument("task_id", metavar="ID")
@click.option("--not-before", metavar="TIME", help="New earliest start time, such as 2026-11-20T18:00:00Z.")
@with_connection
def ready(connection: CliConnection, task_id: str, not_before: str | None) -> None:
    """Allow a task that was submitted on hold to run."""
    with connection.client() as client:
        _print_task(connection, client.ready(task_id, not_before))


@task.command(epilog=examples("task retry 01JD2X5Q8ZK4M7N9P3R6T1V0WB"))
@click.argument("task_id", metavar="ID")
@with_connection
def retry(connection: CliConnection, task_id: str) -> None:
    """Retry a failed task, and reset its retry count."""
    with connection.client() as client:
        _print_task(connection, client.retry(task_id))


@task.command(epilog=examples("task progress 01JD2X5Q8ZK4M7N9P3R6T1V0WB"))
@click.argument("task_id", metavar="ID")
@CONSISTENCY
@with_connection
def progress(connection: CliConnection, task_id: str, consistency: Any) -> None:
    """Show the latest progress of a running task."""
    with connection.client() as client:
        connection.output.record(to_dict(client.progress(task_id, consistency)))


@task.command(epilog=examples("task why 01JD2X5Q8ZK4M7N9P3R6T1V0WB"))
@click.argument("task_id", metavar="ID")
@with_connection
def why(connection: CliConnection, task_id: str) -> None:
    """Explain why a task is in its current state."""
    with connection.client() as client:
        explanation = to_dict(client.why(task_id))
    if connection.output.is_json:
        connection.output.document(explanation)
        return
    reason = f" ({explanation['reason']})" if explanation.get("reason") else ""
    click.echo(f"{explanation['id']}  {explanation['state']}{reason}")
    click.echo(format_value(explanation["explanation"]))
    if explanation.get("expected_start"):
        click.echo(f"Expected start: {explanation['expected_start']}")
    if explanation.get("waits_for"):
        connection.output.rows(("id", "state", "reason", "handler", "attempt", "expected_s"), explanation["waits_for"])
    if explanation.get("peers"):
        connection.output.rows(("peer", "blocked_by", "missing"), explanation["peers"])
