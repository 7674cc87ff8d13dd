"""The `quorate coord presence` commands, which track the live processes of an application."""

import click
import msgspec

from quorate.cli.common.arguments import parse_value as value_of
from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.coordination.lock import (
    TTL_S,
    SupervisedGrant,
    grace_option,
    namespace_option,
    report_exit,
    stop_policy,
    warn,
)
from quorate.supervise import Interrupted, run_once

COLUMNS = ("owner", "value", "since", "fence")


@click.group()
def memberships() -> None:
    """Track which of your processes are alive.

    These commands use the same membership groups as `Client.membership` in Python.
    """


@memberships.command()
@click.argument("name")
@namespace_option
@with_connection
def show(connection: CliConnection, name: str, namespace: str) -> None:
    """List the members of a membership group, oldest first."""
    with connection.client() as client:
        found = client.membership(name, namespace=namespace).members()
    connection.output.rows(COLUMNS, [msgspec.to_builtins(member) for member in found])


@memberships.command()
@click.argument("name")
@namespace_option
@with_connection
def watch(connection: CliConnection, name: str, namespace: str) -> None:
    """Print the members as a JSON line after every change."""
    with connection.client() as client:
        for members in client.membership(name, namespace=namespace).observe():
            click.echo(
                msgspec.json.encode([{"member": member.owner, "value": member.value} for member in members]).decode()
            )


@memberships.command()
@click.argument("name")
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@click.option("--member", default="", help="By which name; default: this program's.")
@click.option("--value", help="What the others can see of it.")
@click.option("--ttl", type=click.FloatRange(min=2), default=TTL_S, show_default=True, metavar="S")
@grace_option
@namespace_option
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
    """Stay in a membership group while a command runs.

    The exit code is that of COMMAND, or 75 if it was stopped because the session expired.
    """
    policy = stop_policy(ttl, grace)
    try:
        with connection.client() as client:
            metadata = None if value is None else value_of(value)
            membership = client.membership(name, metadata, member=member, ttl=ttl, namespace=namespace)
            return report_exit(
                run_once(
                    lambda: SupervisedGrant(membership.join()), command, policy, {"QUORATE_MEMBERSHIP": name}, warn
                )
            )
    except Interrupted as interrupted:
        return interrupted.exit_code


@click.command()
@click.argument("name")
@click.argument("rate", type=click.IntRange(1, 1_000_000))
@click.option("--per", type=click.FloatRange(0.001, 86_400), default=1.0, show_default=True, metavar="S")
@click.option("--burst", type=click.IntRange(1, 1_000_000), help="So many at once; default: RATE.")
@click.option("--count", type=click.IntRange(1, 1_000_000), default=1, show_default=True, help="For so many deeds.")
@click.option("--wait", type=click.FloatRange(0, 300), default=300.0, show_default=True, metavar="S")
@namespace_option
@with_connection
def limit(
    connection: CliConnection,
    name: str,
    rate: int,
    per: float,
    burst: int | None,
    count: int,
    wait: float,
    namespace: str,
) -> None:
    """Wait for a permit from a rate limiter.

    The limiter NAME allows RATE permits every --per seconds across the cluster. Exits with code 4 if the wait would
    exceed --wait-timeout.
    """
    with connection.client() as client:
        client.limiter(name, rate, per=per, burst=burst or 0, namespace=namespace).acquire(count, wait=wait)


COMMANDS = {"memberships": memberships, "limit": limit}
