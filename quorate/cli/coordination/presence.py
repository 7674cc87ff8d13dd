"""The `quorate coord presence` commands, which track the live processes of an application."""

import click
import msgspec

from quorate.cli.common.arguments import parse_value
from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.help import examples
from quorate.cli.common.options import NAMESPACE
from quorate.cli.coordination.supervision import COMMAND, GRACE, TTL, SupervisedGrant, report_exit, stop_policy, warn
from quorate.supervise import TerminationRequested, run_once

COLUMNS = ("owner", "value", "since", "fence")


@click.group()
def presence() -> None:
    """Track which of your processes are alive.

    These commands use the same membership groups as `Client.membership` in Python.
    """


@presence.command(epilog=examples("coord presence show workers"))
@click.argument("name")
@NAMESPACE
@with_connection
def show(connection: CliConnection, name: str, namespace: str) -> None:
    """List the members of a membership group, oldest first."""
    with connection.client() as client:
        found = client.membership(name, namespace=namespace).members()
    connection.output.rows(COLUMNS, [msgspec.to_builtins(member) for member in found])


@presence.command(epilog=examples("coord presence watch workers"))
@click.argument("name")
@NAMESPACE
@with_connection
def watch(connection: CliConnection, name: str, namespace: str) -> None:
    """Print the members as a JSON line after every change."""
    with connection.client() as client:
        for members in client.membership(name, namespace=namespace).observe():
            click.echo(
                msgspec.json.encode([{"member": member.owner, "value": member.value} for member in members]).decode()
            )


@presence.command(epilog=examples("coord presence join workers --member w1 -- ./worker"))
@click.argument("name")
@COMMAND
@click.option("--member", default="", help="Member name (default: derived from this process).")
@click.option("--value", help="Metadata about this member, such as its address, that other clients can read.")
@TTL
@GRACE
@NAMESPACE
@with_connection
def join(
    connection: CliConnection,
    name: str,
    command: tuple[str, ...],
    member: str,
    value: str | None,
    ttl: float,
    grace: float | None,
    namespace: str,
) -> int:
    """Register as a group member while COMMAND runs.

    The exit code is that of COMMAND. If this process cannot renew its membership in time, it stops COMMAND and exits
    with code 75.
    """
    policy = stop_policy(ttl, grace)
    try:
        with connection.client() as client:
            metadata = None if value is None else parse_value(value)
            membership = client.membership(name, metadata, member=member, ttl=ttl, namespace=namespace)
            return report_exit(
                run_once(
                    lambda: SupervisedGrant(membership.join()), command, policy, {"QUORATE_MEMBERSHIP": name}, warn
                )
            )
    except TerminationRequested as termination:
        return termination.exit_code
