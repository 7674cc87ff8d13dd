"""The `quorate cluster leader` commands."""

import click
import msgspec

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.help import examples
from quorate.cli.common.output import to_dict


@click.group()
def leader() -> None:
    """Show or transfer Raft leadership."""


@leader.command("show")
@with_connection
def show_leader(connection: CliConnection) -> None:
    """Show the leader and term, as seen by the responding peer."""
    with connection.client() as client:
        cluster = to_dict(client.cluster())
    names = ("leader", "term", "commit_index", "peer", "role", "stale_s", "island")
    connection.output.record({name: cluster.get(name) for name in names})


@leader.command("transfer", epilog=examples("cluster leader transfer b"))
@click.argument("to", required=False)
@with_connection
def transfer_leadership(connection: CliConnection, to: str | None) -> None:
    """Transfer leadership to another peer.

    TO defaults to the healthiest voter. Writes pause briefly, and the command returns once the new leader has taken
    over.
    """
    with connection.client() as client:
        connection.output.record(msgspec.to_builtins(client.operations.transfer_leadership(to)))
