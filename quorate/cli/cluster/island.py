"""The `quorate island` commands, which manage work done on the minority side of a network partition."""

from typing import Any

import click

from quorate.cli.common.connection import CliConnection, ClientGroup
from quorate.cli.common.errors import CommandError
from quorate.cli.common.help import examples
from quorate.cli.common.options import CONSISTENCY, LIMIT
from quorate.cli.common.output import limit_results, warn
from quorate.errors import QuorateError
from quorate.scheduling.model.limits import ConflictResolution

OUTBOX_COLUMNS = ("number", "state", "accepted_at", "ids", "committed_ids", "offline_results", "reason")


@click.group(cls=ClientGroup)
def outbox() -> None:
    """Inspect the tasks that wait on one peer for a quorum.

    `quorate submit --outbox` stores them. Each peer has its own outbox. Select the peer with --endpoints.
    """


@outbox.command("list")
def list_entries(connection: CliConnection) -> None:
    """List the submissions in a peer's outbox.

    The outbox holds tasks that were submitted while the peer had no quorum. The table also shows how many of them have
    already run during the network partition and have results that still need to be uploaded.
    """
    connection.output.rows(OUTBOX_COLUMNS, connection.client().outbox.list(), _count_results)


def _count_results(entry: dict[str, Any]) -> dict[str, Any]:
    return entry | {"offline_results": len(entry["offline_results"]) or None}


@outbox.command(epilog=examples("island outbox delete 7"))
@click.argument("number", type=click.IntRange(1))
def delete(connection: CliConnection, number: int) -> None:
    """Delete an entry from the peer's outbox.

    A waiting entry is withdrawn. The command fails if the entry may have reached the cluster.
    """
    connection.client().outbox.delete(number)
    connection.output.record({"number": number, "deleted": True})


COLUMNS = ("id", "peer", "phase", "partitioned_at", "healed_at", "results", "imported", "adopted", "conflicts", "open")
PHASES = ("uploading", "open", "settled")
CONFLICT_COLUMNS = ("id", "task", "handler", "cause", "on_conflict", "phase", "outcome", "detail")


@click.group(cls=ClientGroup, commands=[outbox])
def island() -> None:
    """Manage work done without a quorum (provisional).

    An island is a group of peers on the minority side of a network partition. Its peers can store new tasks in a local
    outbox, and run those with the partition option `island=run`. When the network heals, they upload their results,
    and the cluster records any conflicts with its own results. This process is called reconciliation.
    """


@island.group()
def reconciliation() -> None:
    """Inspect the results uploaded after a network partition."""


@reconciliation.command("list")
@click.option("--peer", default="", help="List only the result uploads (reconciliations) of this peer.")
@click.option("--phase", type=click.Choice(PHASES), help="List only this phase. `open` means that conflicts remain.")
@LIMIT
@CONSISTENCY
def list_reconciliations(connection: CliConnection, peer: str, limit: int, **filters: Any) -> None:
    """List reconciliations, newest first.

    A reconciliation is one peer's upload of the task results that it produced while cut off from the majority. Peers
    that still have results to upload are reported on stderr.
    """
    client = connection.client()
    with limit_results(client.reconciliations.list(peer=peer, limit=limit + 1, **filters), limit) as found:
        connection.output.rows(COLUMNS, found)
    for member in client.cluster().peers:
        if member.connected and member.http and peer in ("", member.id):
            _report_pending_uploads(connection, member.id, member.http)


def _report_pending_uploads(connection: CliConnection, peer: str, http: str) -> None:
    """Report on stderr how many task results a peer produced during a network partition and has not uploaded yet."""
    try:
        info = connection.client(http).reconciliations.pending_upload()
    except (QuorateError, CommandError) as error:
        hint = f" {error.hint}" if isinstance(error, CommandError) else ""
        warn(f"Cannot check peer {peer} for pending uploads: {error}{hint}")
        return
    if info.pending_uploads or info.upload_error:
        blocker = f" (blocked by {info.upload_error})" if info.upload_error else ""
        warn(f"Peer {peer} has {info.pending_uploads} offline result(s) left to upload{blocker}.")


@island.group()
def conflict() -> None:
    """Resolve conflicting results after a network partition."""


@conflict.command("list")
@click.option("--open", "is_open", is_flag=True, help="List only unresolved conflicts.")
@click.option("--namespace", default="", help="List only conflicts over tasks in this namespace.")
@click.option("--reconciliation", default="", metavar="ID", help="List only the conflicts of this reconciliation.")
@LIMIT
def list_conflicts(connection: CliConnection, is_open: bool, limit: int, **filters: Any) -> None:
    """List conflicts, newest first.

    A conflict arises when both sides of a network partition handled the same task.
    """
    conflicts = connection.client().reconciliations.conflicts(limit + 1, phase="open" if is_open else "", **filters)
    with limit_results(conflicts, limit) as found:
        connection.output.rows(CONFLICT_COLUMNS, found)


@conflict.command(epilog=examples("island conflict resolve 13 island"))
@click.argument("conflict_id", metavar="ID")
@click.argument("keep", type=click.Choice(["cluster", "island", "merge", "compensate"]))
def resolve(connection: CliConnection, conflict_id: str, keep: ConflictResolution) -> None:
    """Resolve a conflict by choosing which result to keep.

    A conflict arises when both sides of a network partition handled the same task. `cluster` keeps the majority's
    result, and `island` keeps the minority's. `merge` combines them with the task's merge handler. `compensate` keeps
    the majority's result and runs a handler that undoes the minority's work.
    """
    connection.output.record(connection.client().reconciliations.resolve(conflict_id, keep))


@conflict.command("show", epilog=examples("island conflict show 13"))
@click.argument("conflict_id", metavar="ID")
def show_conflict(connection: CliConnection, conflict_id: str) -> None:
    """Show what each side of a network partition did with a task."""
    connection.output.record(connection.client().reconciliations.conflict(conflict_id))
