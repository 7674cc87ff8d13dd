"""The `quorate coord barrier` commands."""

import click
import msgspec

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.help import examples
from quorate.cli.common.options import NAMESPACE, REASON
from quorate.cli.common.output import to_dict

COLUMNS = ("name", "state", "present", "parties", "generation", "ends_in")
ARRIVAL_TIMEOUT = click.option(
    "--wait-timeout",
    type=click.FloatRange(0.001),
    default=60.0,
    show_default=True,
    metavar="SECONDS",
    help="Maximum time to wait.",
)
BROKEN = click.option(
    "--broken", is_flag=True, help="Make the waiting processes fail with an error instead of letting them continue."
)


@click.group()
def barrier() -> None:
    """Make processes wait for each other at a barrier."""


@barrier.command("wait", epilog=examples("coord barrier wait deploy 3 --party web-1"))
@click.argument("name")
@click.argument("parties", type=click.IntRange(1))
@click.option(
    "--party",
    default="",
    metavar="NAME",
    help="Name of this participant, so that a restarted process is not counted twice.",
)
@ARRIVAL_TIMEOUT
@NAMESPACE
@with_connection
def wait_at_barrier(
    connection: CliConnection, name: str, parties: int, party: str, wait_timeout: float, namespace: str
) -> None:
    """Wait until PARTIES processes have reached the barrier.

    Exits with code 4 if the wait times out or a party fails.
    """
    with connection.client() as client:
        info = client.barrier(name, parties, party=party, timeout=wait_timeout, namespace=namespace).wait()
    connection.output.record(msgspec.to_builtins(info))


@barrier.command("list", epilog=examples("coord barrier list deploy"))
@click.argument("prefix", default="")
@NAMESPACE
@with_connection
def list_barriers(connection: CliConnection, prefix: str, namespace: str) -> None:
    """List barriers that have waiting parties."""
    with connection.client() as client:
        connection.output.rows(
            COLUMNS, [msgspec.to_builtins(info) for info in client.barriers(prefix, namespace=namespace)]
        )


@barrier.command("show", epilog=examples("coord barrier show deploy"))
@click.argument("name")
@NAMESPACE
@with_connection
def show_barrier(connection: CliConnection, name: str, namespace: str) -> None:
    """Show a barrier and the parties that have arrived."""
    with connection.client() as client:
        connection.output.record(to_dict(client.barrier(name, 1, namespace=namespace).info()))


@barrier.command("release", epilog=examples("coord barrier release deploy --broken --reason aborted"))
@click.argument("name")
@BROKEN
@REASON
@NAMESPACE
@with_connection
def release_barrier(connection: CliConnection, name: str, broken: bool, reason: str, namespace: str) -> None:
    """Unblock a barrier before all participants have arrived."""
    with connection.client() as client:
        client.barrier(name, 1, namespace=namespace).release("broken" if broken else "passed", reason)
