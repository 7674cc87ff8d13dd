"""The `quorate config` commands."""

from typing import Any

import click
import msgspec

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.client.resources.configs import ConfigInfo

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


def _told(config: ConfigInfo) -> dict[str, Any]:
    fields: dict[str, Any] = msgspec.to_builtins(config)
    return fields


@click.group()
def configs() -> None:
    """Manage task configs (named sets of task defaults)."""


@configs.command()
@click.argument("name")
@click.option("--strategy", help="How peers are ranked.")
@click.option("--mode", help="Of groups: one of another mode is refused.")
@click.option("--max-parallel", type=int, help="At most so many run at once, 1 to 100.")
@click.option("--attempt-timeout", "timeout_", type=float, metavar="S", help="Per attempt, 60 or more.")
@click.option("--retries", type=int, help="After a handler's error, 0 to 10.")
@click.option("--failure-tolerance", type=int, metavar="PERCENT", help="Of a group's members, 0 to 100.")
@click.option("--checkpoint-interval", type=float, metavar="S", help="How often handlers save how far they are.")
@click.option("--inactive", is_flag=True, help="What names it is refused.")
@with_connection
def put(connection: CliConnection, name: str, timeout_: float | None, inactive: bool, **fields: Any) -> None:
    """Create or replace a task config.

    The change applies to tasks that are submitted afterwards.
    """
    fields |= {"timeout": timeout_, "active": False if inactive else None}
    given: Any = {field: value for field, value in fields.items() if value is not None}
    with connection.client() as client:
        connection.output.record(_told(client.configs.put(name, **given)))


@configs.command()
@click.argument("name")
@with_connection
def show(connection: CliConnection, name: str) -> None:
    """Show a task config."""
    with connection.client() as client:
        connection.output.record(_told(client.configs.get(name)))


@configs.command("list")
@with_connection
def list_configs(connection: CliConnection) -> None:
    """List task configs."""
    with connection.client() as client:
        connection.output.rows(COLUMNS, [_told(config) for config in client.configs.list()])


@configs.command()
@click.argument("name")
@with_connection
def delete(connection: CliConnection, name: str) -> None:
    """Delete a task config.

    Tasks that were already submitted with it are not affected.
    """
    with connection.client() as client:
        client.configs.delete(name)
    connection.output.record({"name": name, "deleted": True})


COMMANDS = {"configs": configs}
