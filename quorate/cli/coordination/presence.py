"""`quorate memberships` and `quorate limit`: who is there, and how fast all may go together."""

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
    """Who is there: show, watch, join."""


@memberships.command()
@click.argument("name")
@namespace_option
@with_connection
def show(connection: CliConnection, name: str, namespace: str) -> None:
    """Show the members, those who have been there longest first."""
    with connection.client() as client:
        found = client.membership(name, namespace=namespace).members()
    connection.output.rows(COLUMNS, [msgspec.to_builtins(member) for member in found])


@memberships.command()
@click.argument("name")
@namespace_option
@with_connection
def watch(connection: CliConnection, name: str, namespace: str) -> None:
    """Show the members now and after each change, one JSON array a line, until Ctrl-C."""
    with connection.client() as client:
        for members in client.membership(name, namespace=namespace).observe():
            click.echo(msgspec.json.encode([{"member": one.owner, "value": one.value} for one in members]).decode())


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
    """Be a member as long as a command runs: quorate memberships join NAME -- COMMAND.

    Its exit code is the command's; 75 if the cluster counts it as gone, and the command was stopped.
    """
    stopping = stop_policy(ttl, grace)
    try:
        with connection.client() as client:
            said = None if value is None else value_of(value)
            wanted = client.membership(name, said, member=member, ttl=ttl, namespace=namespace)
            return report_exit(
                run_once(lambda: SupervisedGrant(wanted.join()), command, stopping, {"QUORATE_MEMBERSHIP": name}, warn)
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
    """End when it may be done: RATE times in --per seconds, whoever asks for NAME.

    In a script: quorate limit gateway 5 && curl ...; exit code 4 if it would take longer than --wait.
    """
    with connection.client() as client:
        client.limiter(name, rate, per=per, burst=burst or 0, namespace=namespace).acquire(count, wait=wait)


COMMANDS = {"memberships": memberships, "limit": limit}
