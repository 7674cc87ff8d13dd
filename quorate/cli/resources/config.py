"""The `quorate config` commands."""

from typing import Any

import click

from quorate.api.namespaces import ConfigRequest
from quorate.cli.common.connection import CliConnection, ClientGroup
from quorate.cli.common.help import examples
from quorate.cli.common.request_options import drop_unset, request_options

COLUMNS = ("name", "version", *ConfigRequest.__struct_fields__)


@click.group(cls=ClientGroup)
def config() -> None:
    """Manage named sets of task defaults (provisional)."""


@config.command("set", epilog=examples("config set nightly --max-parallel 4 --retries 3"))
@click.argument("name")
@request_options(ConfigRequest, "active")
@click.option("--inactive", is_flag=True, help="Reject submissions that use this config.")
def set_config(connection: CliConnection, name: str, inactive: bool, **fields: Any) -> None:
    """Create or replace a task config.

    The change applies to tasks that are submitted afterwards.
    """
    connection.output.record(connection.client().configs.set(name, active=not inactive, **drop_unset(fields)))


@config.command("list")
def list_configs(connection: CliConnection) -> None:
    """List task configs."""
    connection.output.rows(COLUMNS, connection.client().configs.list())


@config.command(epilog=examples("config delete nightly"))
@click.argument("name")
def delete(connection: CliConnection, name: str) -> None:
    """Delete a task config.

    Tasks that were already submitted with it are not affected.
    """
    connection.client().configs.delete(name)
    connection.output.record({"name": name, "deleted": True})
