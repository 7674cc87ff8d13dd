"""The `quorate task checkpoint` commands."""

from typing import TYPE_CHECKING, Any

import click
import msgspec

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.help import examples

if TYPE_CHECKING:
    from quorate.api.tasks import CheckpointInfo

COLUMNS = ("checkpoint", "at", "attempt", "size_bytes", "valid", "rejected", "selected")


@click.group()
def checkpoint() -> None:
    """List and restore a task's checkpoints."""


@checkpoint.command("list", epilog=examples("task checkpoint list 01JD2X5Q8ZK4M7N9P3R6T1V0WB"))
@click.argument("task", metavar="ID")
@with_connection
def list_checkpoints(connection: CliConnection, task: str) -> None:
    """List a task's checkpoints, newest first."""
    with connection.client() as client:
        _print(connection, client.checkpoints(task))


@checkpoint.command(epilog=examples("task checkpoint restore 01JD2X5Q8ZK4M7N9P3R6T1V0WB 3"))
@click.argument("task", metavar="ID")
@click.argument("number", type=click.IntRange(1), metavar="N")
@with_connection
def restore(connection: CliConnection, task: str, number: int) -> None:
    """Make a task's next attempt resume from checkpoint N.

    If the task has failed, run `quorate task retry ID` afterwards.
    """
    with connection.client() as client:
        _print(connection, client.restore(task, number))


def _print(connection: CliConnection, saved: "list[CheckpointInfo]") -> None:
    rows: list[dict[str, Any]] = msgspec.to_builtins(saved)
    connection.output.rows(COLUMNS, rows)
