"""The `quorate member` commands, which manage the peers of a cluster."""

from typing import Any

import click

from quorate.api.cluster import MemberChangeInfo
from quorate.cli.common.connection import CliConnection, ClientGroup
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import CONSISTENCY, GRACE_PERIOD, REASON, Seconds
from quorate.cli.common.output import to_dict, warn
from quorate.cli.common.revocations import report_pending
from quorate.client.protocol.filters import Consistency
from quorate.client.resources.cluster import MemberRole


@click.group(cls=ClientGroup)
def join_token() -> None:
    """Manage the tokens that let new peers join."""


@join_token.command(epilog=examples("member join-token create --voter --ttl 600", "member join-token create --worker"))
@click.option("--uses", type=click.IntRange(1, 64), help="Number of peers that can join with the token (default: 1).")
@click.option("--ttl", type=Seconds(1, 2_592_000), help="Time until the token expires (default: 3600).")
@click.option("--voter", is_flag=True, help="Add the joining peers as voters instead of non-voting members.")
@click.option("--worker", is_flag=True, help="Create a token that any number of workers can use until it is revoked.")
def create(connection: CliConnection, uses: int | None, ttl: float | None, voter: bool, worker: bool) -> None:
    """Create a join token and print the command that uses it.

    With --worker, only the token is printed, for `quorate worker`. The token is shown only once.
    """
    if worker and (voter or uses is not None or ttl is not None):
        raise click.UsageError("--worker cannot be combined with --voter, --uses or --ttl.")
    role: MemberRole = "voter" if voter else "nonvoter"
    created = connection.client().operations.create_join_token(uses=uses, ttl=ttl, role="worker" if worker else role)
    if connection.output.is_json:
        connection.output.record(created)
        return
    if worker:
        click.echo(created.token)
        warn(f"To revoke this token, run: quorate member join-token revoke {created.id}")
        return
    click.echo(f"quorate peer --join {created.url} --token {created.token}")
    if created.url.startswith("https:") and not created.issues_certificates:
        hint = "Use a peer that has ca.key next to its ca.pem, or provide certificates for the new peer."
        warn(f"This peer cannot issue certificates. {hint}")


@join_token.command("list")
def list_tokens(connection: CliConnection) -> None:
    """List join tokens and the peers that have used them."""
    columns = ("id", "role", "uses", "joined", "expires_at", "principal")
    connection.output.rows(columns, connection.client().operations.join_tokens())


@join_token.command(epilog=examples('member join-token revoke "$TOKEN_ID"'))
@click.argument("token_id", metavar="ID")
def revoke(connection: CliConnection, token_id: str) -> None:
    """Revoke a join token.

    The workers that use it are disconnected and exit, and their tasks run again elsewhere. Other peers that have joined
    with it remain members.
    """
    connection.client().operations.revoke_join_token(token_id)
    connection.output.record({"id": token_id, "revoked": True})


RAFT_COLUMNS = ("id", "role", "leads", "connected", "lag")
MEMBER_COLUMNS = (*RAFT_COLUMNS, "session", "state", "running", "slots", "region", "http", "version", "levels")

RECOVERY_COLUMNS = ("plan", "expected_s", "recovered_s", "remaining", "returned_s")
FAILURE_COLUMNS = ("id", "at", "peer", "kind", "running", "quarantined", "dependents", *RECOVERY_COLUMNS)


@click.group(cls=ClientGroup, commands=[join_token])
def member() -> None:
    """Add, remove and inspect the cluster's peers."""


@member.command("list")
def list_members(connection: CliConnection) -> None:
    """List the members, as seen by the responding peer.

    A learner becomes a voter once it has caught up. Replication lag is measured in log entries. A peer runs tasks only
    while it has a session, a lease that it keeps renewing. SLOTS is the number of tasks that a peer can have running or
    prefetched at a time. LEVELS is the range of feature levels that it supports. In a sharded cluster, this lists one
    shard, which --shard selects.
    """
    cluster = to_dict(connection.client().cluster())
    peers = [{**peer, "leads": peer["id"] == cluster["leader"]} for peer in cluster["peers"]]
    connection.output.rows(MEMBER_COLUMNS, peers)
    for peer in peers:
        if peer.get("state") == "offline" and peer["role"] != "worker" and not connection.output.is_json:
            warn(f"{peer['id']} is offline. Start it, or remove it with: quorate member remove {peer['id']}")


@member.command("add", epilog=examples("member add d --raft 10.0.0.4:7101"))
@click.argument("peer")
@click.option("--raft", default="", metavar="HOST:PORT", help="Raft address (default: the one that PEER announces).")
@click.option("--nonvoter", is_flag=True, help="Add a member that has the log and runs tasks, but does not vote.")
def add_member(connection: CliConnection, peer: str, raft: str, nonvoter: bool) -> None:
    """Add a peer, or change the address of a member.

    The peer can be started before or after this command. It joins as a learner and becomes a voter once it has caught
    up.
    """
    role: MemberRole = "nonvoter" if nonvoter else "voter"
    _print_change(connection, connection.client().operations.add_member(peer, role, raft))


@member.command("remove", epilog=examples("member remove d"))
@click.argument("peer")
def remove_member(connection: CliConnection, peer: str) -> None:
    """Remove a peer and revoke its identity.

    The peer does not need to be running. Its running tasks are requeued for other peers. All certificates issued to it
    so far are revoked, so it needs a new one if it is added again. The exit code is 6 if the peer was removed but
    another shard has not received the revocation yet.
    """
    _print_change(connection, connection.client().operations.remove_member(peer))


@member.command(epilog=examples("member set-role d voter"))
@click.argument("peer")
@click.argument("role", type=click.Choice(["voter", "nonvoter"]))
def set_role(connection: CliConnection, peer: str, role: MemberRole) -> None:
    """Make a member a voter or a non-voter.

    A non-voting member replicates the log and runs tasks.
    """
    client = connection.client()
    status = client.cluster(all_shards=True)
    permanent = [info.id for info in status.peers if info.role != "worker"]
    known = [name for shard in status.shards for name in shard.peers] or permanent
    if any(info.id == peer and info.role == "worker" for info in status.peers):
        raise CommandError(f"{peer!r} is a worker, whose role cannot change", "Join a peer with `quorate peer --join`.")
    if peer not in known:  # `add_member` would add a mistyped ID as a new peer.
        hint = f"The members are {', '.join(known)}. To add a peer, run `quorate member add {peer}`."
        raise CommandError(f"{peer!r} is not a member of this cluster", hint, ExitCode.NOT_FOUND)
    _print_change(connection, client.operations.add_member(peer, role))


def _print_change(connection: CliConnection, changed: MemberChangeInfo) -> None:
    pending = {field: names for field in ("pending", "pending_shards") if (names := getattr(changed, field))}
    connection.output.record({"id": changed.id, "role": changed.role or "none"} | pending)
    report_pending(changed.pending, changed.pending_shards)


@member.command()
@CONSISTENCY
def failures(connection: CliConnection, consistency: Consistency) -> None:
    """List peer failures and how the cluster recovered.

    KIND shows whether the peer stopped responding, or restarted before its failure was detected. RUNNING is the number
    of tasks that the failure interrupted. PLAN shows whether those tasks move to other peers or must wait for a peer
    that has their handlers. The columns EXPECTED S and RECOVERED S give the estimated and actual seconds until all of
    them ran again.
    """
    connection.output.rows(FAILURE_COLUMNS, connection.client().operations.failures(consistency), _flatten_failure)


def _flatten_failure(entry: dict[str, Any]) -> dict[str, Any]:
    return {**entry, **entry["assessment"], **entry["plan"], **entry["result"], "plan": entry["plan"]["action"]}


@member.command(epilog=examples("member drain b --reason 'kernel update'"))
@click.argument("peer")
@GRACE_PERIOD
@REASON
def drain(connection: CliConnection, peer: str, grace_period: float, reason: str) -> None:
    """Move all work and leadership away from a peer.

    The command returns when the peer runs no tasks and is not the leader. The peer accepts no new tasks, even after a
    restart, until you run `quorate cluster resume peer PEER`.
    """
    connection.output.record(connection.client().operations.drain(peer, grace_period, reason=reason))
