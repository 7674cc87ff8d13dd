"""The `quorate cluster` commands pause, resume and list-pauses."""

from typing import get_args

import click
import msgspec

from quorate.api.pauses import PauseScope
from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.help import examples
from quorate.cli.common.options import REASON

PAUSE_COLUMNS = ("kind", "name", "since", "principal", "reason")
KINDS = get_args(PauseScope)


@click.command(epilog=examples("cluster pause queue shop/imports --reason maintenance", "cluster pause cluster"))
@click.argument("kind", type=click.Choice(KINDS))
@click.argument("name", default="")
@REASON
@with_connection
def pause(connection: CliConnection, kind: PauseScope, name: str, reason: str) -> None:
    """Stop starting tasks in all or part of the cluster.

    Running tasks continue. Name a queue as NAMESPACE/QUEUE, and omit NAME to pause the whole cluster. In a sharded
    cluster, a pause of the cluster or of a handler applies to one shard, which you select with --shard.
    """
    with connection.client() as client:
        connection.output.record(msgspec.to_builtins(client.pause(kind, name, reason=reason)))


@click.command(epilog=examples("cluster resume queue shop/imports"))
@click.argument("kind", type=click.Choice(KINDS))
@click.argument("name", default="")
@with_connection
def resume(connection: CliConnection, kind: PauseScope, name: str) -> None:
    """Let tasks start again after a pause or a drain.

    The command succeeds even if the target is not paused.
    """
    with connection.client() as client:
        client.resume(kind, name)
    connection.output.record({"kind": kind, "name": name, "paused": False})


@click.command()
@with_connection
def list_pauses(connection: CliConnection) -> None:
    """List active pauses and their reasons."""
    with connection.client() as client:
        connection.output.rows(PAUSE_COLUMNS, [msgspec.to_builtins(info) for info in client.pauses()])
