"""`quorate barriers`, `quorate latches`: programs that wait for each other, and who is there."""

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


# --- barriers ---------------------------------------------------------------------------------------------------------
@click.group()
def barriers() -> None:
    """Barriers: wait at one, list them, show one, release who waits."""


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
    """Go on when so many PARTIES are there; exit code 4 if they are not in time, or one has died."""
    with connection.client() as client:
        told = client.barrier(name, parties, party=party, timeout=within, namespace=namespace).wait()
    connection.output.record(msgspec.to_builtins(told))


@barriers.command("list")
@click.argument("prefix", default="")
@NAMESPACE
@with_connection
def list_barriers(connection: CliConnection, prefix: str, namespace: str) -> None:
    """List the barriers at which somebody waits."""
    with connection.client() as client:
        connection.output.rows(
            COLUMNS, [msgspec.to_builtins(one) for one in client.barriers(prefix, namespace=namespace)]
        )


@barriers.command("show")
@click.argument("name")
@NAMESPACE
@with_connection
def show_barrier(connection: CliConnection, name: str, namespace: str) -> None:
    """Show who is there."""
    with connection.client() as client:
        connection.output.record(_told(client.barrier(name, 1, namespace=namespace).info()))


@barriers.command("release")
@click.argument("name")
@BROKEN
@WHY
@NAMESPACE
@with_connection
def release_barrier(connection: CliConnection, name: str, broken: bool, why: str, namespace: str) -> None:
    """Let those who wait go on without the others."""
    with connection.client() as client:
        client.barrier(name, 1, namespace=namespace).release("broken" if broken else "passed", why)


# --- latches ----------------------------------------------------------------------------------------------------------
@click.group()
def latches() -> None:
    """Latches: count one down, wait until it opens, list them, show one, release or reset one."""


@latches.command("count-down")
@click.argument("name")
@click.argument("count", type=click.IntRange(1))
@click.option("--party", default="", metavar="NAME", help="Counts once, however often it says so.")
@NAMESPACE
@with_connection
def count_down(connection: CliConnection, name: str, count: int, party: str, namespace: str) -> None:
    """One less to wait for. COUNT: how many have to count down in all."""
    with connection.client() as client:
        told = client.latch(name, count, namespace=namespace).count_down(party)
    connection.output.record(msgspec.to_builtins(told))


@latches.command("wait")
@click.argument("name")
@click.argument("count", type=click.IntRange(1))
@WITHIN
@NAMESPACE
@with_connection
def wait_for_latch(connection: CliConnection, name: str, count: int, within: float, namespace: str) -> None:
    """Go on when COUNT have counted down; exit code 4 if they have not in time."""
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
    """List the latches there are."""
    with connection.client() as client:
        found = client.barriers(prefix, kind="latch", namespace=namespace)
        connection.output.rows(COLUMNS, [msgspec.to_builtins(one) for one in found])


@latches.command("show")
@click.argument("name")
@NAMESPACE
@with_connection
def show_latch(connection: CliConnection, name: str, namespace: str) -> None:
    """Show how far it is, and who has counted."""
    with connection.client() as client:
        connection.output.record(_told(client.latch(name, 1, namespace=namespace).info()))


@latches.command("release")
@click.argument("name")
@BROKEN
@WHY
@NAMESPACE
@with_connection
def release_latch(connection: CliConnection, name: str, broken: bool, why: str, namespace: str) -> None:
    """Open it for those who wait; one that is open is forgotten, and its name can be used again."""
    with connection.client() as client:
        client.latch(name, 1, namespace=namespace).release("broken" if broken else "passed", why)


def _told(found: msgspec.Struct) -> dict[str, Any]:
    told: dict[str, Any] = msgspec.to_builtins(found)
    return told


COMMANDS = {"barriers": barriers, "latches": latches}
