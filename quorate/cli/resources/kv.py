"""The `quorate kv` commands."""

from typing import Any

import click
import msgspec

from quorate.cli.common.arguments import parse_value as value_of
from quorate.cli.common.connection import CliConnection, with_connection

COLUMNS = ("key", "version", "value", "at", "task", "principal")
NAMESPACE = click.option("--namespace", default="default", show_default=True)
EXPECT = click.option(
    "--expect",
    type=click.IntRange(0),
    metavar="VERSION",
    help="Only if it has this version; 0: only if it is not there.",
)


@click.group()
def values() -> None:
    """Read and write the key-value store."""


@values.command()
@click.argument("key")
@NAMESPACE
@with_connection
def get(connection: CliConnection, key: str, namespace: str) -> None:
    """Show a key's value and version."""
    with connection.client() as client:
        connection.output.record(_told(client.kv.get(key, namespace=namespace)))


@values.command()
@click.argument("key")
@click.argument("value")
@EXPECT
@click.option("--ttl", type=click.FloatRange(0), default=0.0, metavar="SECONDS", help="Then it goes by itself.")
@click.option(
    "--older",
    type=click.IntRange(0, 100),
    default=0,
    metavar="N",
    help="Keep the N contents before it, too; said with each put.",
)
@NAMESPACE
@with_connection
def put(
    connection: CliConnection, key: str, value: str, expect: int | None, ttl: float, older: int, namespace: str
) -> None:
    """Store VALUE under KEY.

    VALUE is parsed as JSON if possible and is otherwise a string.
    """
    with connection.client() as client:
        version = client.kv.put(key, value_of(value), expect=expect, ttl=ttl, keep_versions=older, namespace=namespace)
    connection.output.record({"namespace": namespace, "key": key, "version": version})


@values.command()
@click.argument("key")
@click.argument("delta", type=int, default=1)
@NAMESPACE
@with_connection
def count(connection: CliConnection, key: str, delta: int, namespace: str) -> None:
    """Atomically add DELTA to a counter.

    DELTA defaults to 1. Put -- before a negative value.
    """
    with connection.client() as client:
        number = client.kv.increment(key, delta, namespace=namespace)
    connection.output.record({"namespace": namespace, "key": key, "value": number})


@values.command()
@click.argument("key")
@NAMESPACE
@with_connection
def older(connection: CliConnection, key: str, namespace: str) -> None:
    """List a key's previous versions, newest first.

    Previous versions exist only if the key was written with --keep-versions.
    """
    with connection.client() as client:
        found = [_told(entry) for entry in client.kv.previous_versions(key, namespace=namespace)]
    connection.output.rows(("version", "value", "at"), found)


@values.command()
@click.argument("key")
@NAMESPACE
@with_connection
def watch(connection: CliConnection, key: str, namespace: str) -> None:
    """Print each change to a key as a JSON line."""
    with connection.client() as client:
        for event in client.events(primitive="value", name=key, namespace=namespace):
            click.echo(msgspec.json.encode(event.data).decode())


@values.command()
@click.argument("key")
@EXPECT
@NAMESPACE
@with_connection
def delete(connection: CliConnection, key: str, expect: int | None, namespace: str) -> None:
    """Delete a key, if it exists."""
    with connection.client() as client:
        client.kv.delete(key, expect=expect, namespace=namespace)
    connection.output.record({"namespace": namespace, "key": key, "deleted": True})


@values.command("list")
@click.argument("prefix", default="")
@click.option("--limit", type=click.IntRange(1, 1_000_000), default=100, show_default=True, help="At most so many.")
@NAMESPACE
@with_connection
def list_values(connection: CliConnection, prefix: str, limit: int, namespace: str) -> None:
    """List the entries whose keys start with PREFIX."""
    from itertools import islice

    with connection.client() as client:
        found = [_told(entry) for entry in islice(client.kv.list(prefix, namespace=namespace), limit)]
    connection.output.rows(COLUMNS, found)


def _told(value: Any) -> dict[str, Any]:
    fields: dict[str, Any] = msgspec.to_builtins(value)
    return fields


COMMANDS = {"values": values}
