"""The `quorate coord vote` commands."""

from typing import TYPE_CHECKING, Any

import click
import msgspec

from quorate.cli.common.arguments import parse_value
from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.help import examples
from quorate.cli.common.options import NAMESPACE

if TYPE_CHECKING:
    from quorate.api.votes import VoteInfo

COLUMNS = ("name", "state", "detail", "value", "ends_in")


@click.group()
def vote() -> None:
    """Let processes vote on a proposal."""


@vote.command(epilog=examples("coord vote propose release v7 --voter ann --voter bob"))
@click.argument("name")
@click.argument("value")
@click.option(
    "--voter",
    "voters",
    multiple=True,
    required=True,
    metavar="NAME[=WEIGHT]",
    help="A voter, with an optional weight. Repeatable.",
)
@click.option(
    "--rule",
    type=click.Choice(["majority", "weighted", "unanimous"]),
    default="majority",
    show_default=True,
    help="How ballots are counted.",
)
@click.option(
    "--quorum", type=click.IntRange(1), metavar="N", help="Number of voters, or total weight, that must take part."
)
@click.option("--veto", multiple=True, metavar="NAME", help="A voter who can reject the proposal alone. Repeatable.")
@click.option(
    "--duration",
    type=click.FloatRange(0.001),
    default=60.0,
    show_default=True,
    metavar="SECONDS",
    help="Time until voting closes.",
)
@NAMESPACE
@with_connection
def propose(
    connection: CliConnection,
    name: str,
    value: str,
    voters: tuple[str, ...],
    duration: float,
    namespace: str,
    **options: Any,
) -> None:
    """Start a vote on VALUE.

    VALUE is parsed as JSON if possible and is otherwise a string.
    """
    weights = {voter.partition("=")[0]: _weight(voter) for voter in voters}
    with connection.client() as client:
        handle = client.vote(name, namespace=namespace)
        info = handle.propose(parse_value(value), weights, timeout=duration, **options)
    _show(connection, info)


def _weight(voter: str) -> int:
    name, _, weight = voter.partition("=")
    if not weight:
        return 1
    if not weight.isdecimal():
        raise click.BadParameter(
            f"got {weight!r} as the weight of {name!r}, expected a whole number", param_hint="--voter"
        )
    return int(weight)


@vote.command(epilog=examples("coord vote cast release ann yes"))
@click.argument("name")
@click.argument("voter")
@click.argument("choice", type=click.Choice(["yes", "no", "abstain"]))
@NAMESPACE
@with_connection
def cast(connection: CliConnection, name: str, voter: str, choice: Any, namespace: str) -> None:
    """Cast a ballot as VOTER."""
    with connection.client() as client:
        _show(connection, client.vote(name, namespace=namespace).cast(voter, choice))


@vote.command(epilog=examples("coord vote wait release"))
@click.argument("name")
@NAMESPACE
@with_connection
def wait(connection: CliConnection, name: str, namespace: str) -> None:
    """Wait for a vote's result."""
    with connection.client() as client:
        _show(connection, client.vote(name, namespace=namespace).result())


@vote.command(epilog=examples("coord vote show release"))
@click.argument("name")
@NAMESPACE
@with_connection
def show(connection: CliConnection, name: str, namespace: str) -> None:
    """Show a vote's ballots and result."""
    with connection.client() as client:
        _show(connection, client.vote(name, namespace=namespace).info())


@vote.command(epilog=examples("coord vote close release"))
@click.argument("name")
@NAMESPACE
@with_connection
def close(connection: CliConnection, name: str, namespace: str) -> None:
    """End a vote now and count the ballots cast so far."""
    with connection.client() as client:
        _show(connection, client.vote(name, namespace=namespace).close())


@vote.command("list", epilog=examples("coord vote list rel"))
@click.argument("prefix", default="")
@NAMESPACE
@with_connection
def list_votes(connection: CliConnection, prefix: str, namespace: str) -> None:
    """List open and recently decided votes."""
    with connection.client() as client:
        connection.output.rows(
            COLUMNS, [msgspec.to_builtins(info) for info in client.votes(prefix, namespace=namespace)]
        )


def _show(connection: CliConnection, info: "VoteInfo") -> None:
    connection.output.record(msgspec.to_builtins(info))
