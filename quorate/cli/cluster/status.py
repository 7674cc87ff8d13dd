"""`quorate status` and `quorate level`: how the cluster is, and what its versions may do."""

import click
import msgspec

from quorate.cli.common.connection import CliConnection, with_connection

COLUMNS = ("id", "role", "connected", "version", "levels")
STATUS_FIELDS = (
    "cluster", "peer", "leader", "ready", "level", "next_level", "live_tasks", "stale_s", "partitions", "quarantined",
)  # fmt: skip


@click.command()
@with_connection
def status(connection: CliConnection) -> None:
    """How the cluster is, as the peer that answers sees it.

    LEVEL: what its versions may do. PARTITIONS: members that this peer cannot reach.
    """
    with connection.client() as client:
        cluster = client.cluster()
    connection.output.record({name: cluster.get(name) for name in STATUS_FIELDS})


@click.group()
def level() -> None:
    """What the versions of Quorate in the cluster may do: its feature level."""


@level.command("show")
@with_connection
def show_level(connection: CliConnection) -> None:
    """Each member with its version and the feature levels that it knows."""
    with connection.client() as client:
        cluster = client.cluster()
    connection.output.rows(COLUMNS, cluster["peers"])


@level.command("raise")
@click.argument("to", type=click.IntRange(1, 1_000_000), required=False)
@with_connection
def raise_level(connection: CliConnection, to: int | None) -> None:
    """Let the cluster use what its new version brings: feature level TO, or the highest that all voters know.

    From then on no peer can go back to a version that does not know it.
    """
    with connection.client() as client:
        connection.output.record(msgspec.to_builtins(client.operations.raise_level(to)))


COMMANDS = {"status": status, "level": level}
