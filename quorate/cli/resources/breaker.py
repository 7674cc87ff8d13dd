"""The `quorate breaker` commands."""

from typing import Literal

import click

from quorate.cli.common.connection import CliConnection, ClientGroup
from quorate.cli.common.help import examples

COLUMNS = ("kind", "name", "state", "since", "failed", "succeeded", "probes", "half_open_in")


@click.group(cls=ClientGroup)
def breaker() -> None:
    """Inspect and reset circuit breakers (provisional)."""


@breaker.command("list")
def list_breakers(connection: CliConnection) -> None:
    """List breakers that have tripped or have recent failures."""
    connection.output.rows(COLUMNS, connection.client().operations.breakers())


@breaker.command(epilog=examples("breaker reset handler shop.charge"))
@click.argument("kind", type=click.Choice(["handler", "peer"]))
@click.argument("name")
def reset(connection: CliConnection, kind: Literal["handler", "peer"], name: str) -> None:
    """Reset the circuit breaker of a handler or peer.

    This closes the breaker and clears its failure counts.
    """
    connection.client().operations.reset_breaker(kind, name)
    connection.output.record({"kind": kind, "name": name, "state": "closed"})
