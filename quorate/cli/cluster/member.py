"""The `quorate member` commands, which manage the peers of a cluster."""

from collections.abc import Callable

import click
import msgspec

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.tasks.task import CONSISTENCY
from quorate.client.protocol.filters import Consistency
from quorate.client.resources.members import MemberChange, MemberRole
from quorate.client.sync import Client

MEMBER_COLUMNS = (
    "id",
    "role",
    "leads",
    "connected",
    "behind",
    "session",
    "duty",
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
    "waiting_behind",
    "plan",
    "expected_s",
    "recovered_s",
    "left",
    "returned_s",
)


@click.group()
def members() -> None:
    """Add, remove and inspect the cluster's peers."""


@members.command("list")
@with_connection
def list_members(connection: CliConnection) -> None:
    """List the members, as seen by the responding peer.

    A learner becomes a voter once it has caught up. Replication lag is measured in log entries. A peer needs a session
    to run tasks. SLOTS is the number of attempts that it can hold, including prefetched ones.
    """
    with connection.client() as client:
        cluster = client.cluster()
    peers = [{**peer, "leads": peer["id"] == cluster["leader"]} for peer in cluster["peers"]]
    connection.output.rows(MEMBER_COLUMNS, peers)
    for peer in peers:
        if peer.get("duty") == "away" and not connection.output.is_json:
            hint = f"{peer['id']} is away. Start it, or take it out for good: quorate members remove {peer['id']}"
            click.echo(hint, err=True)


@members.command("add")
@click.argument("peer")
@click.option("--raft", default="", metavar="HOST:PORT", help="Where other peers reach it; else it says so itself.")
@click.option("--nonvoter", is_flag=True, help="It follows and runs tasks, and does not vote.")
@with_connection
def add_member(connection: CliConnection, peer: str, raft: str, nonvoter: bool) -> None:
    """Add a peer, or change the address of a member.

    The peer can be started before or after this command. It joins as a learner and becomes a voter once it has caught
    up.
    """
    _change(connection, lambda client: client.add_member(peer, "nonvoter" if nonvoter else "voter", raft))


@members.command("remove")
@click.argument("peer")
@with_connection
def remove_member(connection: CliConnection, peer: str) -> None:
    """Remove a peer from the cluster.

    The peer does not need to be running. Its running tasks are requeued for other peers.
    """
    _change(connection, lambda client: client.remove_member(peer))


@members.command()
@click.option("--uses", type=click.IntRange(1, 64), default=1, help="So many peers may join with it (default 1).")
@click.option(
    "--ttl", type=click.FloatRange(1, 2_592_000), default=3_600.0, metavar="S", help="Seconds (default 3600)."
)
@click.option("--voter", is_flag=True, help="They will vote; otherwise they follow and run tasks.")
@with_connection
def invite(connection: CliConnection, uses: int, ttl: float, voter: bool) -> None:
    """Create a join token and print the command that uses it.

    The token is shown only once.
    """
    with connection.client() as client:
        created = client.operations.create_join_token(uses=uses, ttl=ttl, role="voter" if voter else "nonvoter")
    if connection.output.is_json:
        connection.output.record(msgspec.to_builtins(created))
        return
    click.echo(f"quorate peer --join {created.join} --token {created.token}")
    if created.join.startswith("https:") and not created.certificates:
        click.echo(
            "That peer cannot make certificates: name one that has ca.key beside its ca.pem, or bring certificates.",
            err=True,
        )


@members.command()
@with_connection
def invitations(connection: CliConnection) -> None:
    """List join tokens and the peers that have used them."""
    with connection.client() as client:
        found = [msgspec.to_builtins(entry) for entry in client.operations.join_tokens()]
    connection.output.rows(("id", "role", "uses", "joined", "expires_at", "by"), found)


@members.command()
@click.argument("invitation")
@with_connection
def revoke(connection: CliConnection, invitation: str) -> None:
    """Revoke a join token.

    Peers that have already joined remain members.
    """
    with connection.client() as client:
        client.operations.revoke_join_token(invitation)
    connection.output.record({"id": invitation, "revoked": True})


@members.command()
@click.argument("peer")
@with_connection
def promote(connection: CliConnection, peer: str) -> None:
    """Make a non-voting member a voter."""
    _change(connection, lambda client: _set_role(client, peer, "voter"))


@members.command()
@click.argument("peer")
@with_connection
def demote(connection: CliConnection, peer: str) -> None:
    """Make a voter a non-voting member that still runs tasks."""
    _change(connection, lambda client: _set_role(client, peer, "nonvoter"))


def _set_role(client: Client, peer: str, role: MemberRole) -> MemberChange:
    """Change a member's role. Check that it exists first, because `add_member` would add a mistyped ID."""
    if peer not in (known := [member["id"] for member in client.cluster()["peers"]]):
        hint = f"There are {', '.join(known)}. A new one comes with `quorate members add {peer}`."
        raise CommandError(f"{peer!r} is not a member of this cluster", hint, ExitCode.NOT_FOUND)
    return client.add_member(peer, role)


def _change(connection: CliConnection, change: Callable[[Client], MemberChange]) -> None:
    with connection.client() as client:
        changed = change(client)
    connection.output.record({"id": changed.id, "role": changed.role or "none"})


@click.group()
def leader() -> None:
    """Show or transfer Raft leadership."""


@leader.command("show")
@with_connection
def show_leader(connection: CliConnection) -> None:
    """Show the leader and term, as seen by the responding peer."""
    with connection.client() as client:
        cluster = client.cluster()
    names = ("leader", "term", "commit_index", "peer", "role", "stale_s", "island")
    connection.output.record({name: cluster.get(name) for name in names})


@leader.command("transfer")
@click.argument("to", required=False)
@with_connection
def transfer_leadership(connection: CliConnection, to: str | None) -> None:
    """Transfer leadership to another peer.

    TO defaults to the healthiest voter. Writes pause briefly, and the command returns once the new leader has taken
    over.
    """
    with connection.client() as client:
        connection.output.record(msgspec.to_builtins(client.operations.transfer_leadership(to)))


@click.command()
@CONSISTENCY
@with_connection
def failures(connection: CliConnection, consistency: Consistency) -> None:
    """List peer failures and how the cluster recovered.

    KIND shows whether the peer stopped responding or restarted before its failure was detected. RUNNING is the number
    of lost attempts. PLAN shows whether they move to other peers or wait for a peer with their handlers. EXPECTED S and
    RECOVERED S are the estimated and actual seconds until all of them ran again.
    """
    with connection.client() as client:
        found = [msgspec.to_builtins(entry) for entry in client.operations.failures(consistency)]
    if not connection.output.is_json:
        found = [
            entry | entry["assessment"] | entry["plan"] | entry["result"] | {"plan": entry["plan"]["action"]}
            for entry in found
        ]
    connection.output.rows(FAILURE_COLUMNS, found)


@click.command()
@with_connection
def openapi(connection: CliConnection) -> None:
    """Print the OpenAPI document of the HTTP API."""
    with connection.client() as client:
        connection.output.document(client.openapi())


COMMANDS = {"members": members, "leader": leader, "failures": failures, "openapi": openapi}
