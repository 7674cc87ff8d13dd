"""The `quorate status` command."""

import click

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.output import to_dict

STATUS_FIELDS = (
    "cluster", "peer", "leader", "ready", "level", "next_level", "live_tasks", "stale_s", "unreachable", "quarantined",
)  # fmt: skip


@click.command()
@with_connection
def status(connection: CliConnection) -> None:
    """Show the cluster's health, as seen by the responding peer.

    In the output, `level` is the feature level, a version number that determines which features the peers may use.
    `unreachable` lists the members that this peer cannot reach.
    """
    with connection.client() as client:
        cluster = to_dict(client.cluster())
    connection.output.record({name: cluster.get(name) for name in STATUS_FIELDS})
