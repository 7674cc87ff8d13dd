"""`quorate outbox`: what a peer has taken in while it reached no majority."""

from typing import Any

import click
import msgspec

from quorate.cli.common.arguments import parse_args
from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.task_options import partition_options

COLUMNS = ("number", "state", "accepted_at", "ids", "became", "done", "why")


@click.group()
def outbox() -> None:
    """What a peer keeps for the cluster: put, list, forget.

    Each peer has an outbox of its own: name that peer with --endpoints.
    """


@outbox.command()
@click.argument("handler")
@click.argument("args", nargs=-1, metavar="[NAME=VALUE...]")
@click.option("--key", help="Idempotency key: repeated with the same key, it is the same task.")
@partition_options
@with_connection
def put(connection: CliConnection, handler: str, args: tuple[str, ...], **fields: Any) -> None:
    """Submit a task: to the cluster if it can be reached, else this peer keeps it until then.

    With `--island run` the peers that are cut off together run it meanwhile.
    """
    given = {name: value for name, value in fields.items() if value is not None}
    with connection.client() as client:
        letter = client.outbox.put({"handler": handler, "args": parse_args(args), **given})
    connection.output.record(msgspec.to_builtins(letter))


@outbox.command("list")
@with_connection
def list_entries(connection: CliConnection) -> None:
    """Show what waits, and what became of the rest.

    DONE: how many of its tasks an island has run, and the cluster has not heard of it.
    """
    with connection.client() as client:
        found = [msgspec.to_builtins(letter) for letter in client.outbox.list()]
    if not connection.output.is_json:
        found = [{**letter, "done": len(letter["done"]) or None} for letter in found]
    connection.output.rows(COLUMNS, found)


@outbox.command()
@click.argument("number", type=click.IntRange(1))
@with_connection
def forget(connection: CliConnection, number: int) -> None:
    """Take back what still waits, or take note of what became of it."""
    with connection.client() as client:
        client.outbox.delete(number)
    connection.output.record({"number": number, "forgotten": True})


COMMANDS = {"outbox": outbox}
