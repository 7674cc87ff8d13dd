"""`quorate reconcile`: what peers that had been cut off have brought back, and what a person has to decide."""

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
    """What islands brought back: list, conflicts, show, resolve."""


@reconcile.command("list")
@click.option("--peer", default="", help="Only of this one.")
@click.option("--phase", type=click.Choice(["telling", "open", "settled"]), help="Only those in this phase.")
@click.option("--limit", type=click.IntRange(1, 100_000), default=100, show_default=True, help="At most so many.")
@CONSISTENCY
@with_connection
def list_reconciliations(
    connection: CliConnection, peer: str, phase: str | None, limit: int, consistency: Consistency
) -> None:
    """List the cuts that peers came back from, newest first.

    Below them: which peers have more to tell than the cluster has heard, and what holds them up.
    """
    with connection.client() as client:
        found = client.reconciliations.list(peer=peer, phase=phase or "", limit=limit, consistency=consistency)
        members = client.cluster()["peers"]
    connection.output.rows(COLUMNS, [msgspec.to_builtins(one) for one in found])
    for member in members:
        if member["connected"] and member["http"] and peer in ("", member["id"]):
            _report_pending_uploads(connection, member["id"], member["http"])


def _report_pending_uploads(connection: CliConnection, peer: str, http: str) -> None:
    """On standard error, beside the list: it is of this moment and of one peer, not on record."""
    try:
        with connection.client(http) as client:
            told = client.reconciliations.pending_upload()
    except QuorateError as error:
        click.echo(f"Peer {peer} does not say whether it has more to tell: {error}", err=True)
        return
    if told.untold or told.held_up:
        why = f"; held up by {told.held_up}" if told.held_up else ""
        click.echo(f"Peer {peer} has done {told.untold} more that the cluster has not heard of{why}.", err=True)


@reconcile.command()
@click.option("--open", "is_open", is_flag=True, help="Only those that are not settled.")
@click.option("--namespace", default="", help="Only of this one.")
@click.option("--of", "reconciliation", default="", metavar="ID", help="Only of this reconciliation.")
@click.option("--limit", type=click.IntRange(1, 100_000), default=100, show_default=True, help="At most so many.")
@with_connection
def conflicts(connection: CliConnection, is_open: bool, namespace: str, reconciliation: str, limit: int) -> None:
    """List tasks with which an island and the cluster have both dealt, newest first."""
    phase = "open" if is_open else ""
    with connection.client() as client:
        found = client.reconciliations.conflicts(limit, phase=phase, namespace=namespace, reconciliation=reconciliation)
    connection.output.rows(CONFLICT_COLUMNS, [msgspec.to_builtins(one) for one in found])


@reconcile.command()
@click.argument("number", metavar="ID")
@with_connection
def show(connection: CliConnection, number: str) -> None:
    """Show a reconciliation, or what both sides say of a conflict. No two of them have the same id."""
    with connection.client() as client:
        told: Any
        try:
            told = client.reconciliations.conflict(number)
        except NotFoundError:
            told = client.reconciliations.get(number)
    connection.output.record(msgspec.to_builtins(told))


@reconcile.command()
@click.argument("conflict", metavar="ID")
@click.argument("keep", type=click.Choice(["cluster", "island", "merge", "undo"]))
@with_connection
def resolve(connection: CliConnection, conflict: str, keep: str) -> None:
    """Decide an open conflict: whose result stands.

    `merge` has its handler make one of both; `undo` keeps the cluster's, and undoes what the island did.
    """
    with connection.client() as client:
        told = client.reconciliations.resolve(conflict, cast("Keep", keep))
    connection.output.record(msgspec.to_builtins(told))


COMMANDS = {"reconcile": reconcile}
