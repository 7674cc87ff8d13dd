"""The `quorate cluster` command group."""

import click

from quorate.cli.cluster.leader import leader
from quorate.cli.cluster.level import level
from quorate.cli.cluster.pause import list_pauses, pause, resume
from quorate.cli.cluster.restart import restart
from quorate.cli.cluster.revocations import revocations
from quorate.cli.common.connection import CliConnection, with_connection


@click.group(commands=[leader, level, pause, resume, list_pauses, restart, revocations])
def cluster() -> None:
    """Pause, restart and upgrade the cluster, or move its leader."""


@cluster.command()
@with_connection
def openapi(connection: CliConnection) -> None:
    """Print the OpenAPI document of the HTTP API."""
    with connection.client() as client:
        connection.output.document(client.openapi())
