"""The `quorate coord latch` commands."""

import click
import msgspec

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import NAMESPACE, REASON
from quorate.cli.common.output import to_dict
from quorate.cli.coordination.barrier import ARRIVAL_TIMEOUT, BROKEN, COLUMNS


@click.group()
def latch() -> None:
    """Wait for events with a countdown latch."""


@latch.command("count-down", epilog=examples("coord latch count-down startup 2 --party database"))
@click.argument("name")
@click.argument("count", type=click.IntRange(1))
@click.option(
    "--party",
    default="",
    metavar="NAME",
    help="Name of the caller. Repeated countdowns under the same name count only once.",
)
@NAMESPACE
@with_connection
def count_down(connection: CliConnection, name: str, count: int, party: str, namespace: str) -> None:
    """Count a latch down by one.

    COUNT is the total number of parties that must count down.
    """
    with connection.client() as client:
        info = client.latch(name, count, namespace=namespace).count_down(party)
    connection.output.record(msgspec.to_builtins(info))


@latch.command("wait", epilog=examples("coord latch wait startup 2"))
@click.argument("name")
@click.argument("count", type=click.IntRange(1))
@ARRIVAL_TIMEOUT
@NAMESPACE
@with_connection
def wait_for_latch(connection: CliConnection, name: str, count: int, wait_timeout: float, namespace: str) -> None:
    """Wait until COUNT parties have counted down.

    Exits with code 4 if the wait times out.
    """
    with connection.client() as client:
        handle = client.latch(name, count, namespace=namespace)
        if not handle.wait(wait_timeout):
            found = handle.info()
            raise CommandError(
                f"Timed out: only {found.present} of {found.parties} parties have counted down.",
                "Try again, or increase --wait-timeout.",
                ExitCode.CONFLICT,
            )


@latch.command("list", epilog=examples("coord latch list start"))
@click.argument("prefix", default="")
@NAMESPACE
@with_connection
def list_latches(connection: CliConnection, prefix: str, namespace: str) -> None:
    """List latches."""
    with connection.client() as client:
        found = client.barriers(prefix, kind="latch", namespace=namespace)
        connection.output.rows(COLUMNS, [msgspec.to_builtins(info) for info in found])


@latch.command("show", epilog=examples("coord latch show startup"))
@click.argument("name")
@NAMESPACE
@with_connection
def show_latch(connection: CliConnection, name: str, namespace: str) -> None:
    """Show a latch and the parties that have counted down."""
    with connection.client() as client:
        connection.output.record(to_dict(client.latch(name, 1, namespace=namespace).info()))


@latch.command("release", epilog=examples("coord latch release startup"))
@click.argument("name")
@BROKEN
@REASON
@NAMESPACE
@with_connection
def release_latch(connection: CliConnection, name: str, broken: bool, reason: str, namespace: str) -> None:
    """Unblock a latch's waiters before its count reaches zero.

    If the latch has already let its waiters through, this command deletes the latch so that its name can be reused.
    """
    with connection.client() as client:
        client.latch(name, 1, namespace=namespace).release("broken" if broken else "passed", reason)
