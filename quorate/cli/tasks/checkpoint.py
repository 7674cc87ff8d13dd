"""The `quorate task checkpoint` commands."""

from typing import TYPE_CHECKING, Any

import click
import msgspec

from quorate.cli.common.connection import CliConnection, with_connection

if TYPE_CHECKING:
    from quorate.client.resources.kv import CheckpointInfo

COLUMNS = ("checkpoint", "at", "attempt", "size_bytes", "valid", "rejected", "chosen")


@click.command()
@click.argument("task", metavar="ID")
@with_connection
def checkpoints(connection: CliConnection, task: str) -> None:
    """List a task's checkpoints, newest first."""
    with connection.client() as client:
        _print(connection, client.checkpoints(task))


@click.command()
@click.argument("task", metavar="ID")
@click.argument("checkpoint", type=click.IntRange(1), metavar="N")
@with_connection
def restore(connection: CliConnection, task: str, checkpoint: int) -> None:
    """Make a task's next attempt resume from checkpoint N.

    If the task has failed, run `quorate task retry ID` afterwards.
    """
    with connection.client() as client:
        _print(connection, client.restore(task, checkpoint))


def _print(connection: CliConnection, saved: "list[CheckpointInfo]") -> None:
    rows: list[dict[str, Any]] = msgspec.to_builtins(saved)
    connection.output.rows(COLUMNS, rows)


COMMANDS = {"checkpoints": checkpoints, "restore": restore}
