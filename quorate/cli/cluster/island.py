"""The `quorate island` commands, which deal with work done in a minority partition."""

from typing import Any, cast

import click
import msgspec

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.tasks.task import CONSISTENCY
from quorate.client.protocol.filters import Consistency
from quorate.client.resources.reconciliation import Keep
from quorate.errors import NotFoundError, QuorateError

COLUMNS = ("id", "peer", "phase", "cut_at", "healed_at", "deeds", "taken", "joined", "conflicts", "open")
CONFLICT_COLUMNS = ("id", "task", "handler", "cause", "on_conflict", "phase", "outcome", "detail")


@click.group()
def reconcile() -> None:
    """Inspect what peers uploaded after a partition."""


@reconcile.command("list")
@click.option("--peer", default="", help="Only of this one.")
@click.option("--phase", type=click.Choice(["telling", "open", "settled"]), help="Only those in this phase.")
@click.option("--limit", type=click.IntRange(1, 100_000), default=100, show_default=True, help="At most so many.")
@CONSISTENCY
@with_connection
def list_reconciliations(
    connection: CliConnection, peer: str, phase: str | None, limit: int, consistency: Consistency
) -> None:
    """List reconciliations, newest first.

    Peers that still have results to upload are reported on stderr.
    """
    with connection.client() as client:
        found = client.reconciliations.list(peer=peer, phase=phase or "", limit=limit, consistency=consistency)
        members = client.cluster()["peers"]
    connection.output.rows(COLUMNS, [msgspec.to_builtins(info) for info in found])
    for member in members:
        if member["connected"] and member["http"] and peer in ("", member["id"]):
            _report_pending_uploads(connection, member["id"], member["http"])


def _report_pending_uploads(connection: CliConnection, peer: str, http: str) -> None:
    """Report on stderr how many offline results a peer has yet to upload."""
    try:
        with connection.client(http) as client:
            info = client.reconciliations.pending_upload()
    except QuorateError as error:
        click.echo(f"Peer {peer} does not say whether it has more to tell: {error}", err=True)
        return
    if info.untold or info.held_up:
        blocker = f"; held up by {info.held_up}" if info.held_up else ""
        click.echo(f"Peer {peer} has done {info.untold} more that the cluster has not heard of{blocker}.", err=True)


@reconcile.command()
@click.option("--open", "is_open", is_flag=True, help="Only those that are not settled.")
@click.option("--namespace", default="", help="Only of this one.")
@click.option("--of", "reconciliation", default="", metavar="ID", help="Only of this reconciliation.")
@click.option("--limit", type=click.IntRange(1, 100_000), default=100, show_default=True, help="At most so many.")
@with_connection
def conflicts(connection: CliConnection, is_open: bool, namespace: str, reconciliation: str, limit: int) -> None:
    """List conflicts, newest first."""
    phase = "open" if is_open else ""
    with connection.client() as client:
        found = client.reconciliations.conflicts(limit, phase=phase, namespace=namespace, reconciliation=reconciliation)
    connection.output.rows(CONFLICT_COLUMNS, [msgspec.to_builtins(info) for info in found])


@reconcile.command()
@click.argument("number", metavar="ID")
@with_connection
def show(connection: CliConnection, number: str) -> None:
    """Show a reconciliation, or what both sides say of a conflict. No two of them have the same id."""
    with connection.client() as client:
        info: Any
        try:
            info = client.reconciliations.conflict(number)
        except NotFoundError:
            info = client.reconciliations.get(number)
    connection.output.record(msgspec.to_builtins(info))


@reconcile.command()
@click.argument("conflict", metavar="ID")
@click.argument("keep", type=click.Choice(["cluster", "island", "merge", "undo"]))
@with_connection
def resolve(connection: CliConnection, conflict: str, keep: str) -> None:
    """Resolve a conflict by choosing which result to keep.

    `cluster` and `island` keep the result of that side, and `merge` runs the task's merge handler. The last choice
    keeps the cluster's result and compensates the island's execution.
    """
    with connection.client() as client:
        info = client.reconciliations.resolve(conflict, cast("Keep", keep))
    connection.output.record(msgspec.to_builtins(info))


COMMANDS = {"reconcile": reconcile}
