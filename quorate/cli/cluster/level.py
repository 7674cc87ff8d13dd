"""The `quorate cluster level` commands."""

import click
import msgspec

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.help import examples
from quorate.cli.common.output import to_dict

COLUMNS = ("id", "role", "connected", "version", "levels")


@click.group()
def level() -> None:
    """Show or raise the cluster's feature level.

    The feature level determines which features the peers may use, so that old and new versions of Quorate can run
    together during an upgrade.
    """


@level.command("show")
@with_connection
def show_level(connection: CliConnection) -> None:
    """List each member's version and supported feature levels."""
    with connection.client() as client:
        cluster = to_dict(client.cluster())
    connection.output.rows(COLUMNS, cluster["peers"])


@level.command("raise", epilog=examples("cluster level raise"))
@click.argument("to", type=click.IntRange(1, 1_000_000), required=False)
@with_connection
def raise_level(connection: CliConnection, to: int | None) -> None:
    """Enable the features of a new version after an upgrade.

    TO defaults to the highest feature level that all voters support. Afterwards, peers cannot be downgraded to a
    version that lacks this level.
    """
    with connection.client() as client:
        connection.output.record(msgspec.to_builtins(client.operations.raise_level(to)))
