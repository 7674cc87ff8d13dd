"""The `quorate cluster` commands, which pause, reload, restart and upgrade a cluster."""

from __future__ import annotations

import subprocess
from functools import partial
from typing import get_args
from urllib.parse import urlsplit

import click

from quorate.api.cluster import ERASURE_WAIT_S
from quorate.api.pauses import PauseScope
from quorate.cli.cluster.reload import reload
from quorate.cli.cluster.selection import parse_only, report_workers
from quorate.cli.common.connection import CliConnection, ClientCommand, ClientGroup
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import CONSISTENCY, GRACE_PERIOD, REASON, Seconds
from quorate.cli.common.output import warn
from quorate.cli.common.revocations import REVOCATION_COLUMNS
from quorate.client.protocol.filters import Consistency


@click.group(cls=ClientGroup)
def leader() -> None:
    """Transfer Raft leadership."""


@leader.command("transfer", epilog=examples("cluster leader transfer b"))
@click.argument("to", required=False)
def transfer_leadership(connection: CliConnection, to: str | None) -> None:
    """Transfer leadership to another peer.

    TO defaults to the healthiest voter. Writes pause briefly, and the command returns once the new leader has taken
    over.
    """
    connection.output.record(connection.client().operations.transfer_leadership(to))


@click.group(cls=ClientGroup)
def level() -> None:
    """Raise the cluster's feature level.

    The feature level determines which features the peers may use, so that old and new versions of Quorate can run
    together during an upgrade. `quorate member list` shows the levels that each peer supports.
    """


@level.command("raise", epilog=examples("cluster level raise"))
@click.argument("to", type=click.IntRange(1, 1_000_000), required=False)
def raise_level(connection: CliConnection, to: int | None) -> None:
    """Enable the features of a new version after an upgrade.

    TO defaults to the highest feature level that all voters support. Afterwards, peers cannot be downgraded to a
    version that lacks this level.
    """
    connection.output.record(connection.client().operations.raise_level(to))


@click.command(cls=ClientCommand, epilog=examples("cluster erase", "cluster erase --status"))
@click.option("--status", is_flag=True, help="Only report which peers have completed the latest erasure.")
@click.option("--wait-timeout", type=Seconds(0), default=ERASURE_WAIT_S, help="Time to wait for the connected peers.")
def erase(connection: CliConnection, status: bool, wait_timeout: float) -> None:
    """Remove purged values from every peer's disk.

    Run this after `quorate task bulk purge`. The peers of all shards take turns to replace their logs, snapshots and
    history files. Backups are not changed. The command exits with 7 if a peer has not finished, unless that
    is an offline non-voter.
    """
    operations = connection.client().operations
    info = operations.erasure() if status else operations.erase(wait_timeout)
    if connection.output.is_json:
        connection.output.document(info)
    elif info.erased or info.pending or info.absent:
        connection.output.record({"erased": ", ".join(info.erased), "pending": ", ".join(info.pending)})
    else:
        click.echo("No erasure has been requested.")
    if info.absent:
        warn(f"These non-voters are offline, and have the purged values until they return: {', '.join(info.absent)}.")
    if info.pending:
        hint = (
            "The erasure continues, also on a peer that is offline now. A peer that keeps `damaged-*` files finishes "
            "when you have removed them. Check it with `quorate cluster erase --status`."
        )
        raise CommandError(f"These peers have not finished: {', '.join(info.pending)}.", hint, ExitCode.FAILED)


PAUSE_COLUMNS = ("kind", "name", "since", "principal", "reason")
KINDS = get_args(PauseScope)


@click.command(
    cls=ClientCommand, epilog=examples("cluster pause queue shop/imports --reason maintenance", "cluster pause cluster")
)
@click.argument("kind", type=click.Choice(KINDS))
@click.argument("name", default="")
@REASON
def pause(connection: CliConnection, kind: PauseScope, name: str, reason: str) -> None:
    """Stop starting tasks in all or part of the cluster.

    Running tasks continue. Name a queue as NAMESPACE/QUEUE, and omit NAME to pause the whole cluster. In a sharded
    cluster, a pause of the cluster or of a handler applies to one shard, which you select with --shard.
    """
    connection.output.record(connection.client().pause(kind, name, reason=reason))


@click.command(cls=ClientCommand, epilog=examples("cluster resume queue shop/imports"))
@click.argument("kind", type=click.Choice(KINDS))
@click.argument("name", default="")
def resume(connection: CliConnection, kind: PauseScope, name: str) -> None:
    """Let tasks start again after a pause or a drain.

    The command succeeds even if the target is not paused.
    """
    connection.client().resume(kind, name)
    connection.output.record({"kind": kind, "name": name, "paused": False})


@click.command(cls=ClientCommand)
def list_pauses(connection: CliConnection) -> None:
    """List active pauses and their reasons."""
    connection.output.rows(PAUSE_COLUMNS, connection.client().operations.pauses())


@click.command(
    cls=ClientCommand,
    context_settings={"ignore_unknown_options": True},
    epilog=examples("cluster restart -- ssh {host} sudo systemctl restart quorate@{peer}"),
)
@GRACE_PERIOD
@click.option("--only", metavar="PEER,...", default="", help="Restart only these peers.")
@click.option("--ready-timeout", type=Seconds(1, 86_400), default=300.0, help="Time to restart and catch up.")
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
def restart(
    connection: CliConnection, grace_period: float, only: str, ready_timeout: float, command: tuple[str, ...]
) -> None:
    """Restart the peers one at a time, with the leader last.

    For each peer, this drains the peer, runs COMMAND on the local host, and waits until all peers are healthy and
    caught up. COMMAND must restart the peer. It can contain the placeholders {peer} and {host}, and it does not
    inherit QUORATE_TOKEN. The restart stops at the first error. In a sharded cluster, the shards are restarted one
    after another, unless --shard selects one. Workers and offline non-voters are left out.
    """
    from quorate.client.rolling_restart import RestartTimeouts, RollingRestartError, rolling_restart
    from quorate.node.system.host import environment_without_tokens

    def restart_peer(peer: str, http: str) -> None:
        argv = [word.replace("{peer}", peer).replace("{host}", urlsplit(http).hostname or "") for word in command]
        try:
            code = subprocess.call(argv, env={**environment_without_tokens(), "QUORATE_PEER": peer})
        except OSError as failure:
            raise RollingRestartError(f"`{' '.join(argv)}` cannot be run: {failure.strerror}", peer) from failure
        if code:
            raise RollingRestartError(f"`{' '.join(argv)}` ended with exit code {code}", peer)

    connect = partial(connection.client, shard="")
    timeouts = RestartTimeouts(grace_period, ready_timeout)
    try:
        for shard, peers in _plan(connection, parse_only(only)).items():
            client = connection.client(shard=shard)
            if not only:
                report_workers(client.cluster().peers)
            for peer, step in rolling_restart(client, connect, peers, restart_peer, timeouts):
                click.echo(f"{peer}  {step}")
    except RollingRestartError as error:
        hint = "To continue, repeat this command with --only and the remaining peers."
        if peer := error.drained:
            hint = f"{peer} is still drained. Once it is healthy, run `quorate cluster resume peer {peer}`. {hint}"
        raise CommandError(f"The rolling restart stopped: {error}.", hint) from error


def _plan(connection: CliConnection, only: list[str]) -> dict[str, list[str]]:
    """Return the peers to restart in each shard. An empty list means all of its members."""
    if connection.shard:
        return {connection.shard: only}
    members = {shard.name: shard.peers for shard in connection.client().cluster(all_shards=True).shards}
    if not members:
        return {"": only}
    if unknown := [peer for peer in only if not any(peer in peers for peers in members.values())]:
        message = f"The rolling restart did not begin: {unknown[0]!r} is not a member of any shard."
        raise CommandError(message, "`quorate status` lists the shards.")
    plan = {shard: [peer for peer in only if peer in peers] for shard, peers in members.items()}
    return {shard: peers for shard, peers in plan.items() if peers or not only}


@click.group(cls=ClientGroup)
def revocations() -> None:
    """List revoked tokens, certificates and peers."""


@revocations.command("list")
@CONSISTENCY
def list_revocations(connection: CliConnection, consistency: Consistency) -> None:
    """List all revocations, oldest first.

    They are made by `quorate tokens revoke`, `quorate certs revoke` and `quorate member remove`. PENDING SHARDS lists
    the shards that have not confirmed a revocation yet.
    """
    found = connection.client().operations.revocations(consistency)
    pending = ["pending_shards"] if any(entry.pending_shards for entry in found) else []
    connection.output.rows([*REVOCATION_COLUMNS, *pending], found)


@revocations.command("delete", epilog=examples("cluster revocations delete certificate:5f3a9c"))
@click.argument("revocation_id", metavar="ID")
def delete_revocation(connection: CliConnection, revocation_id: str) -> None:
    """Delete a revocation.

    The credential becomes valid again, unless it has expired or is no longer in any peer's token file.
    """
    connection.client().operations.delete_revocation(revocation_id)
    connection.output.record({"id": revocation_id, "deleted": True})


@click.group(cls=ClientGroup, commands=[leader, level, pause, resume, list_pauses, reload, restart, erase, revocations])
def cluster() -> None:
    """Pause, reload, restart and upgrade the cluster."""
