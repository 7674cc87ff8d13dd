"""The `quorate coord barrier` commands."""

from typing import Any

import click
import msgspec

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.errors import CommandError, ExitCode

COLUMNS = ("name", "state", "present", "parties", "round", "ends_in")
NAMESPACE = click.option("--namespace", default="default", show_default=True)
WITHIN = click.option("--within", type=click.FloatRange(0.001), default=60.0, show_default=True, metavar="S")
WHY = click.option("--why", default="", metavar="TEXT", help="Told to those who wait.")
BROKEN = click.option("--broken", is_flag=True, help="None passes; otherwise those who are there do.")


@click.group()
def barriers() -> None:
    """Make processes wait for each other at a barrier."""


@barriers.command("wait")
@click.argument("name")
@click.argument("parties", type=click.IntRange(1))
@click.option("--party", default="", metavar="NAME", help="Started again under it, a program takes its own place.")
@WITHIN
@NAMESPACE
@with_connection
def wait_at_barrier(
    connection: CliConnection, name: str, parties: int, party: str, within: float, namespace: str
) -> None:
    """Wait until PARTIES processes have reached the barrier.

    Exits with code 4 if the wait times out or a party fails.
    """
    with connection.client() as client:
        info = client.barrier(name, parties, party=party, timeout=within, namespace=namespace).wait()
    connection.output.record(msgspec.to_builtins(info))


@barriers.command("list")
@click.argument("prefix", default="")
@NAMESPACE
@with_connection
def list_barriers(connection: CliConnection, prefix: str, namespace: str) -> None:
    """List barriers that have waiting parties."""
    with connection.client() as client:
        connection.output.rows(
            COLUMNS, [msgspec.to_builtins(info) for info in client.barriers(prefix, namespace=namespace)]
        )


@barriers.command("show")
@click.argument("name")
@NAMESPACE
@with_connection
def show_barrier(connection: CliConnection, name: str, namespace: str) -> None:
    """Show a barrier and the parties that have arrived."""
    with connection.client() as client:
        connection.output.record(_told(client.barrier(name, 1, namespace=namespace).info()))


@barriers.command("release")
@click.argument("name")
@BROKEN
@WHY
@NAMESPACE
@with_connection
def release_barrier(connection: CliConnection, name: str, broken: bool, why: str, namespace: str) -> None:
    """Release the waiting parties before all have arrived."""
    with connection.client() as client:
        client.barrier(name, 1, namespace=namespace).release("broken" if broken else "passed", why)


@click.group()
def latches() -> None:
    """Wait for events with a countdown latch."""


@latches.command("count-down")
@click.argument("name")
@click.argument("count", type=click.IntRange(1))
@click.option("--party", default="", metavar="NAME", help="Counts once, however often it says so.")
@NAMESPACE
@with_connection
def count_down(connection: CliConnection, name: str, count: int, party: str, namespace: str) -> None:
    """Count a latch down by one.

    COUNT is the total number of parties that must count down.
    """
    with connection.client() as client:
        info = client.latch(name, count, namespace=namespace).count_down(party)
    connection.output.record(msgspec.to_builtins(info))


@latches.command("wait")
@click.argument("name")
@click.argument("count", type=click.IntRange(1))
@WITHIN
@NAMESPACE
@with_connection
def wait_for_latch(connection: CliConnection, name: str, count: int, within: float, namespace: str) -> None:
    """Wait until COUNT parties have counted down.

    Exits with code 4 if the wait times out.
    """
    with connection.client() as client:
        latch = client.latch(name, count, namespace=namespace)
        if not latch.wait(within):
            found = latch.info()
            raise CommandError(
                f"{found.present} of {found.parties} have counted down.", "Wait again, or longer.", ExitCode.CONFLICT
            )


@latches.command("list")
@click.argument("prefix", default="")
@NAMESPACE
@with_connection
def list_latches(connection: CliConnection, prefix: str, namespace: str) -> None:
    """List latches."""
    with connection.client() as client:
        found = client.barriers(prefix, kind="latch", namespace=namespace)
        connection.output.rows(COLUMNS, [msgspec.to_builtins(info) for info in found])


@latches.command("show")
@click.argument("name")
@NAMESPACE
@with_connection
def show_latch(connection: CliConnection, name: str, namespace: str) -> None:
    """Show a latch and the parties that have counted down."""
    with connection.client() as client:
        connection.output.record(_told(client.latch(name, 1, namespace=namespace).info()))


@latches.command("release")
@click.argument("name")
@BROKEN
@WHY
@NAMESPACE
@with_connection
def release_latch(connection: CliConnection, name: str, broken: bool, why: str, namespace: str) -> None:
    """Open a latch early.

    If the latch is already open, this deletes it so that its name can be reused.
    """
    with connection.client() as client:
        client.latch(name, 1, namespace=namespace).release("broken" if broken else "passed", why)


def _told(found: msgspec.Struct) -> dict[str, Any]:
    info: dict[str, Any] = msgspec.to_builtins(found)
    return info


COMMANDS = {"barriers": barriers, "latches": latches}
