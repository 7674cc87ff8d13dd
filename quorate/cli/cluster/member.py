"""The `quorate member` commands, which manage the peers of a cluster."""

from collections.abc import Callable

import click
import msgspec

from quorate.api.cluster import MemberChangeInfo
from quorate.cli.cluster.join_token import join_token
from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import CONSISTENCY, GRACE_PERIOD, REASON
from quorate.cli.common.output import to_dict
from quorate.cli.common.revocations import report_pending
from quorate.client.protocol.filters import Consistency
from quorate.client.resources.cluster import MemberRole
from quorate.client.sync import Client

MEMBER_COLUMNS = (
    "id",
    "role",
    "leads",
    "connected",
    "lag",
    "session",
    "state",
    "running",
    "slots",
    "region",
    "http",
    "version",
)

FAILURE_COLUMNS = (
    "id",
    "at",
    "peer",
    "kind",
    "running",
    "quarantined",
    "dependents",
    "plan",
    "expected_s",
    "recovered_s",
    "remaining",
    "returned_s",
)


@click.group(commands=[join_token])
def member() -> None:
    """Add, remove and inspect the cluster's peers."""


@member.command("list")
@with_connection
def list_members(connection: CliConnection) -> None:
    """List the members, as seen by the responding peer.

    A learner becomes a voter once it has caught up. Replication lag is measured in log entries. A peer runs tasks only
    while it has a session, a lease that it keeps renewing. SLOTS is the number of tasks that a peer can have running or
    prefetched at a time. In a sharded cluster, this lists one shard, which --shard selects.
    """
    with connection.client() as client:
        cluster = to_dict(client.cluster())
    peers = [{**peer, "leads": peer["id"] == cluster["leader"]} for peer in cluster["peers"]]
    connection.output.rows(MEMBER_COLUMNS, peers)
    for peer in peers:
        if peer.get("state") == "offline" and not connection.output.is_json:
            hint = f"{peer['id']} is offline. Start it, or remove it with: quorate member remove {peer['id']}"
            click.echo(hint, err=True)


@member.command("add", epilog=examples("member add d --raft 10.0.0.4:7101"))
@click.argument("peer")
@click.option(
    "--raft", default="", metavar="HOST:PORT", help="Raft address of the peer (default: the address that it announces)."
)
@click.option(
    "--nonvoter", is_flag=True, help="Add a member that replicates the log and runs tasks, but does not vote."
)
@with_connection
def add_member(connection: CliConnection, peer: str, raft: str, nonvoter: bool) -> None:
    """Add a peer, or change the address of a member.

    The peer can be started before or after this command. It joins as a learner and becomes a voter once it has caught
    up.
    """
    _change(connection, lambda client: client.add_member(peer, "nonvoter" if nonvoter else "voter", raft))


@member.command("remove", epilog=examples("member remove d"))
@click.argument("peer")
@with_connection
def remove_member(connection: CliConnection, peer: str) -> None:
    """Remove a peer and revoke its identity.

    The peer does not need to be running. Its running tasks are requeued for other peers. All certificates issued to it
    so far are revoked, so it needs a new one if it is added again. The exit code is 6 if the peer was removed but
    another shard has not received the revocation yet.
    """
    _change(connection, lambda client: client.remove_member(peer))


@member.command(epilog=examples("member promote d"))
@click.argument("peer")
@with_connection
def promote(connection: CliConnection, peer: str) -> None:
    """Make a non-voting member a voter."""
    _change(connection, lambda client: _set_role(client, peer, "voter"))


@member.command(epilog=examples("member demote d"))
@click.argument("peer")
@with_connection
def demote(connection: CliConnection, peer: str) -> None:
    """Make a voter a non-voting member that still runs tasks."""
    _change(connection, lambda client: _set_role(client, peer, "nonvoter"))


def _set_role(client: Client, peer: str, role: MemberRole) -> MemberChangeInfo:
    """Change a member's role.

    Check first that the member exists, because `add_member` would otherwise add a mistyped ID as a new peer.
    """
    status = client.cluster(all_shards=True)
    known = [name for shard in status.shards for name in shard.peers] or [info.id for info in status.peers]
    if peer not in known:
        hint = f"The members are {', '.join(known)}. To add a peer, run `quorate member add {peer}`."
        raise CommandError(f"{peer!r} is not a member of this cluster", hint, ExitCode.NOT_FOUND)
    return client.add_member(peer, role)


def _change(connection: CliConnection, change: Callable[[Client], MemberChangeInfo]) -> None:
    with connection.client() as client:
        changed = change(client)
    pending = {field: names for field in ("pending", "pending_shards") if (names := getattr(changed, field))}
    connection.output.record({"id": changed.id, "role": changed.role or "none"} | pending)
    report_pending(changed.pending, changed.pending_shards)


@member.command()
@CONSISTENCY
@with_connection
def failures(connection: CliConnection, consistency: Consistency) -> None:
    """List peer failures and how the cluster recovered.

    KIND shows whether the peer stopped responding, or restarted before its failure was detected. RUNNING is the number
    of tasks that the failure interrupted. PLAN shows whether those tasks move to other peers or must wait for a peer
    that has their handlers. The columns EXPECTED S and RECOVERED S give the estimated and actual seconds until all of
    them ran again.
    """
    with connection.client() as client:
        found = [msgspec.to_builtins(entry) for entry in client.operations.failures(consistency)]
    if not connection.output.is_json:
        found = [
            entry | entry["assessment"] | entry["plan"] | entry["result"] | {"plan": entry["plan"]["action"]}
            for entry in found
        ]
    connection.output.rows(FAILURE_COLUMNS, found)


@member.command(epilog=examples("member drain b --reason 'kernel update'"))
@click.argument("peer")
@GRACE_PERIOD
@REASON
@with_connection
def drain(connection: CliConnection, peer: str, grace_period: float, reason: str) -> None:
    """Move all work and leadership away from a peer.

    The command returns when the peer runs no tasks and is not the leader. The peer accepts no new tasks, even after a
    restart, until you run `quorate cluster resume peer PEER`.
    """
    with connection.client() as client:
        connection.output.record(msgspec.to_builtins(client.operations.drain(peer, grace_period, reason=reason)))
