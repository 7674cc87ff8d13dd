"""The `quorate namespace` commands."""

from typing import Any

import click

from quorate.api.namespaces import NamespaceRequest
from quorate.cli.common.connection import CliConnection, ClientGroup
from quorate.cli.common.help import examples
from quorate.cli.common.request_options import collect_fields, request_options

COLUMNS = ("name", "weight", "live_now", "live", "running_now", "running", "rate", "burst", "queues", "closed")


@click.group(cls=ClientGroup)
def namespace() -> None:
    """Manage the quotas and weights of namespaces (provisional)."""


@namespace.command("list")
def list_namespaces(connection: CliConnection) -> None:
    """List namespaces that have settings or unfinished tasks."""
    connection.output.rows(COLUMNS, connection.client().namespaces.list())


@namespace.command("set", epilog=examples("namespace set shop --weight 3 --running 100 --queue vip=10"))
@click.argument("name")
@request_options(NamespaceRequest)
def set_namespace(connection: CliConnection, name: str, **settings: Any) -> None:
    """Replace all settings of a namespace."""
    connection.output.record(connection.client().namespaces.set(name, **collect_fields(settings)))


@namespace.command(epilog=examples("namespace reset shop"))
@click.argument("name")
def reset(connection: CliConnection, name: str) -> None:
    """Reset a namespace to weight 1 and no limits.

    Its tasks are not affected.
    """
    connection.client().namespaces.reset(name)
    connection.output.record({"name": name, "reset": True})
