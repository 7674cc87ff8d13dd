"""The `quorate cluster reload` command."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from quorate.api.cluster import RELOAD_LIMIT_S, RELOAD_S, MemberInfo, ReloadInfo
from quorate.cli.cluster.selection import parse_only, report_workers
from quorate.cli.common.connection import CliConnection, ClientCommand
from quorate.cli.common.errors import CommandError, ExitCode, describe_error
from quorate.cli.common.help import examples
from quorate.cli.common.options import Seconds
from quorate.cli.common.output import warn
from quorate.errors import ConflictError, ConnectError, OutcomeUnknownError, QuorateError

if TYPE_CHECKING:
    from quorate.client.sync import Client

OLD_CODE_HINT = "The peer has kept its previous code."


@click.command(cls=ClientCommand, epilog=examples("cluster reload", "cluster reload --only a"))
@click.option("--only", metavar="PEER,...", default="", help="Reload only these peers.")
@click.option(
    "--ready-timeout",
    type=Seconds(1, RELOAD_LIMIT_S),
    default=RELOAD_S,
    help="Time for each peer to import the code and run the start hooks.",
)
@click.option(
    "--pid",
    type=click.IntRange(1),
    help="Reload only the peer on this host that has this process ID. Like SIGHUP, this needs no credentials, but "
    "works only for root and the peer's user.",
)
def reload(connection: CliConnection, only: str, ready_timeout: float, pid: int | None) -> None:
    """Load new application code without restarting the peers.

    Install the code on every host first. The peers then import it one at a time, while they keep running tasks. New
    attempts use the new code, and running attempts finish on the old code. If the new code fails to start on a peer,
    that peer keeps the old code, and the command stops. The cluster file is not read again. Workers and offline
    non-voters are left out.
    """
    if pid is not None:
        if only or ready_timeout != RELOAD_S:
            raise click.UsageError("--pid cannot be combined with --only or --ready-timeout.")
        _reload_process(pid)
        connection.output.record({"pid": pid, "reloaded": True})
        return
    clients = _connect_to_peers(connection, parse_only(only))
    reloaded: list[ReloadInfo] = []
    for peer, client in clients.items():
        try:
            reloaded.append(client.operations.reload(peer, ready_timeout))
        except QuorateError as error:
            raise _describe_failure(error, list(clients), len(reloaded)) from error
        if not connection.output.is_json:
            click.echo(f"{peer}  reloaded in {reloaded[-1].duration:.1f} s")
    if connection.output.is_json:
        connection.output.document(reloaded)


def _connect_to_peers(connection: CliConnection, only: list[str]) -> dict[str, Client]:
    """Return a client for each peer to reload, in all shards unless one is selected."""
    client = connection.client()
    shards = [connection.shard] if connection.shard else [shard.name for shard in client.operations.shards().shards]
    views = [connection.client(shard=shard).cluster() for shard in shards] or [client.cluster()]
    members = {member.id: member for view in views for member in view.peers if member.role != "worker"}
    if unknown := [peer for peer in only if peer not in members]:
        raise CommandError(f"Unknown peer {unknown[0]!r}.", f"The members are {', '.join(members)}.")
    if not only:
        report_workers(member for view in views for member in view.peers)
    if len(members) == 1 and not shards:  # A lone peer has no address to announce.
        return dict.fromkeys(members, client)
    clients = {}
    for peer in only or members:
        if members[peer].role == "nonvoter" and _is_absent(connection, members[peer]):
            warn(f"Skipping {peer}, because this non-voter is offline. It loads the installed code when it starts.")
        else:
            # A member without an HTTP address can be reached only if the configured endpoint is its socket.
            clients[peer] = connection.client(members[peer].http or "", shard="")
    return clients


def _is_absent(connection: CliConnection, member: MemberInfo) -> bool:
    if not (member.connected and member.http):
        return True
    # A host that has vanished keeps its connections for a while. Its session is no proof either, because a peer whose
    # code fails to import has none, and needs the reload most.
    try:
        connection.client(member.http, shard="").cluster()
    except (ConnectError, OutcomeUnknownError):
        return True
    return False


def _describe_failure(error: QuorateError, peers: list[str], position: int) -> CommandError:
    """Return the error for the failure of `peers[position]`, after the earlier peers have been reloaded."""
    hints = []
    code = ExitCode.REJECTED
    if isinstance(error, ConflictError):
        hints.append(OLD_CODE_HINT)
    elif report := describe_error(error):
        code = report.code
    if position:
        hints.append(f"These peers run the new code: {', '.join(peers[:position])}.")
    if remaining := peers[position + 1 :]:
        hints.append(f"These peers were not reloaded: {', '.join(remaining)}. Use --only to select peers.")
    return CommandError(f"Peer {peers[position]} cannot reload: {error}", " ".join(hints), code)


def _reload_process(pid: int) -> None:
    from quorate.node.system import reload_socket

    if not reload_socket.is_supported():
        raise CommandError("--pid needs Linux.", "Omit the option, or send SIGHUP to the peer.")
    try:
        problem = reload_socket.request_reload(pid)
    except OSError as error:
        message = f"Cannot connect to a peer with the process ID {pid}: {error.strerror or error}"
        raise CommandError(message, "Check that the peer has started.", ExitCode.CANNOT_CONNECT) from error
    if problem:
        raise CommandError(f"The peer cannot reload: {problem}", OLD_CODE_HINT)
