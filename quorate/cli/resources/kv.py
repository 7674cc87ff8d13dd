"""The `quorate kv` commands."""

import click

from quorate.cli.common.arguments import parse_value
from quorate.cli.common.connection import CliConnection, ClientGroup
from quorate.cli.common.help import examples
from quorate.cli.common.options import LIMIT, NAMESPACE, Seconds
from quorate.cli.common.output import limit_results

COLUMNS = ("key", "version", "value", "at", "task", "principal")
EXPECT = click.option(
    "--expect",
    type=click.IntRange(0),
    metavar="VERSION",
    help="Fail unless the key has this version. 0 means that it must not exist.",
)


@click.group(cls=ClientGroup)
def kv() -> None:
    """Read and write the key-value store (provisional)."""


@kv.command(epilog=examples("kv get tax-rate"))
@click.argument("key")
@NAMESPACE
def get(connection: CliConnection, key: str, namespace: str) -> None:
    """Show a key's value and version."""
    connection.output.record(connection.client().kv.get(key, namespace=namespace))


@kv.command(epilog=examples("kv put tax-rate 19", "kv put maintenance true --ttl 600 --expect 0"))
@click.argument("key")
@click.argument("value")
@EXPECT
@click.option("--ttl", type=Seconds(0), default=0.0, help="Delete the entry after this time, unless it is 0.")
@NAMESPACE
def put(connection: CliConnection, key: str, value: str, expect: int | None, ttl: float, namespace: str) -> None:
    """Store VALUE under KEY.

    VALUE is parsed as JSON if possible and is otherwise a string.
    """
    version = connection.client().kv.put(key, parse_value(value), expect=expect, ttl=ttl, namespace=namespace)
    connection.output.record({"namespace": namespace, "key": key, "version": version})


@kv.command(epilog=examples("kv delete tax-rate"))
@click.argument("key")
@EXPECT
@NAMESPACE
def delete(connection: CliConnection, key: str, expect: int | None, namespace: str) -> None:
    """Delete a key, if it exists."""
    connection.client().kv.delete(key, expect=expect, namespace=namespace)
    connection.output.record({"namespace": namespace, "key": key, "deleted": True})


@kv.command("list", epilog=examples("kv list tax-"))
@click.argument("prefix", default="")
@LIMIT
@NAMESPACE
def list_values(connection: CliConnection, prefix: str, limit: int, namespace: str) -> None:
    """List the entries whose keys start with PREFIX."""
    with limit_results(connection.client().kv.list(prefix, namespace=namespace), limit) as entries:
        connection.output.rows(COLUMNS, entries)
