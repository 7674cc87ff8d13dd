"""The `quorate breaker` commands."""

import click
import msgspec

from quorate.cli.common.connection import CliConnection, with_connection

COLUMNS = ("kind", "name", "state", "since", "failed", "succeeded", "probes", "half_open_in")


@click.group()
def breakers() -> None:
    """Inspect and reset circuit breakers."""


@breakers.command("list")
@with_connection
def list_breakers(connection: CliConnection) -> None:
    """List breakers that have tripped or have recent failures."""
    with connection.client() as client:
        found = [msgspec.to_builtins(breaker) for breaker in client.breakers()]
    connection.output.rows(COLUMNS, found)


@breakers.command()
@click.argument("kind", type=click.Choice(["handler", "peer"]))
@click.argument("name")
@with_connection
def reset(connection: CliConnection, kind: str, name: str) -> None:
    """Close a handler's or peer's breaker and clear its counts."""
    with connection.client() as client:
        client.reset_breaker(kind, name)
    connection.output.record({"kind": kind, "name": name, "state": "closed"})


COMMANDS = {"breakers": breakers}
