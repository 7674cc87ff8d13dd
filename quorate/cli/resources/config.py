"""The `quorate config` commands."""

from typing import Any

import click

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.help import examples

COLUMNS = (
    "name",
    "version",
    "active",
    "strategy",
    "mode",
    "max_parallel",
    "timeout",
    "retries",
    "failure_tolerance",
    "checkpoint_interval",
)


@click.group()
def config() -> None:
    """Manage task configs (named sets of task defaults)."""


@config.command("set", epilog=examples("config set nightly --max-parallel 4 --retries 3"))
@click.argument("name")
@click.option("--strategy", help="Strategy for choosing the peer that runs each task.")
@click.option("--mode", help="Accept only the ready-made workflow that has this execution mode.")
@click.option("--max-parallel", type=int, help="Maximum number of tasks that run at a time (1 to 100).")
@click.option(
    "--attempt-timeout", "timeout_", type=float, metavar="SECONDS", help="Time limit per attempt (at least 60)."
)
@click.option("--retries", type=int, help="Maximum number of retries after handler errors (0 to 10).")
@click.option(
    "--failure-tolerance", type=int, metavar="PERCENT", help="Percentage of a workflow's tasks that may fail."
)
@click.option("--checkpoint-interval", type=float, metavar="SECONDS", help="Time between checkpoints.")
@click.option("--inactive", is_flag=True, help="Reject submissions that use this config.")
@with_connection
def set_config(connection: CliConnection, name: str, timeout_: float | None, inactive: bool, **fields: Any) -> None:
    """Create or replace a task config.

    The change applies to tasks that are submitted afterwards.
    """
    fields |= {"timeout": timeout_, "active": False if inactive else None}
    settings: Any = {field: value for field, value in fields.items() if value is not None}
    connection.output.record(connection.client().configs.set(name, **settings))


@config.command("list")
@with_connection
def list_configs(connection: CliConnection) -> None:
    """List task configs."""
    connection.output.rows(COLUMNS, connection.client().configs.list())


@config.command(epilog=examples("config delete nightly"))
@click.argument("name")
@with_connection
def delete(connection: CliConnection, name: str) -> None:
    """Delete a task config.

    Tasks that were already submitted with it are not affected.
    """
    connection.client().configs.delete(name)
    connection.output.record({"name": name, "deleted": True})
