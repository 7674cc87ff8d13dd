"""The `quorate island outbox` commands."""

from typing import Any

import click
import msgspec

from quorate.cli.common.arguments import submit_with_args
from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.help import examples
from quorate.cli.common.options import KEY, NAMESPACE, with_options
from quorate.cli.common.task_options import DELAY, EXPIRES, PARTITION, UNIQUE_OPTIONS

COLUMNS = ("number", "state", "accepted_at", "ids", "committed_ids", "offline_results", "reason")


@click.group()
def outbox() -> None:
    """Store tasks on one peer until a quorum returns.

    Each peer has its own outbox. Select the peer with --endpoints.
    """


@outbox.command(epilog=examples("island outbox put shop.count shelf=A-12 --partition island=run"))
@click.argument("handler")
@click.argument("args", nargs=-1, metavar="[NAME=VALUE...]")
@NAMESPACE
@KEY
@with_options(UNIQUE_OPTIONS)
@DELAY
@EXPIRES
@PARTITION
@with_connection
def put(connection: CliConnection, handler: str, args: tuple[str, ...], **fields: Any) -> None:
    """Submit a task, or store it if there is no quorum.

    A peer without a quorum keeps the task in its local outbox and delivers it to the cluster later. With `--partition
    island=run`, the peers that are cut off from the majority may run the task in the meantime. In a sharded cluster, a
    peer also keeps the task if it cannot reach the shard of its namespace.
    """
    given = {name: value for name, value in fields.items() if value is not None}
    with connection.client() as client:
        entry = submit_with_args(args, lambda parsed: client.outbox.put({"handler": handler, "args": parsed, **given}))
    connection.output.record(msgspec.to_builtins(entry))


@outbox.command("list")
@with_connection
def list_entries(connection: CliConnection) -> None:
    """List the submissions in a peer's outbox.

    The outbox holds tasks that were submitted while the peer had no quorum. The table also shows how many of them have
    already run during the network partition and have results that still need to be uploaded.
    """
    with connection.client() as client:
        found = [msgspec.to_builtins(entry) for entry in client.outbox.list()]
    if not connection.output.is_json:
        found = [{**entry, "offline_results": len(entry["offline_results"]) or None} for entry in found]
    connection.output.rows(COLUMNS, found)


@outbox.command(epilog=examples("island outbox delete 7"))
@click.argument("number", type=click.IntRange(1))
@with_connection
def delete(connection: CliConnection, number: int) -> None:
    """Delete an entry from the peer's outbox.

    A waiting entry is withdrawn. The command fails if the entry may have reached the cluster.
    """
    with connection.client() as client:
        client.outbox.delete(number)
    connection.output.record({"number": number, "deleted": True})
