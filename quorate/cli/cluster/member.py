"""Commands about the cluster: its members, its leader, what it accepts."""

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
    """Who belongs to the cluster."""


@members.command("list")
@with_connection
def list_members(connection: CliConnection) -> None:
    """The members, as the peer that answers sees them.

    ROLE: a learner is about to be a voter. BEHIND: entries of the leader's log that it still lacks. SESSION: it is
    trusted to run tasks. DUTY: whether it takes any on. SLOTS: attempts it may hold now, those claimed ahead of a free
    thread included.
    """
    with connection.client() as client:
        cluster = client.cluster()
    peers = [{**peer, "leads": peer["id"] == cluster["leader"]} for peer in cluster["peers"]]
    connection.output.rows(MEMBER_COLUMNS, peers)
    for peer in peers:
        if peer.get("duty") == "away" and not connection.output.is_json:
            gone = f"{peer['id']} is away. Start it, or take it out for good: quorate members remove {peer['id']}"
            click.echo(gone, err=True)


@members.command("add")
@click.argument("peer")
@click.option("--raft", default="", metavar="HOST:PORT", help="Where other peers reach it; else it says so itself.")
@click.option("--nonvoter", is_flag=True, help="It follows and runs tasks, and does not vote.")
@with_connection
def add_member(connection: CliConnection, peer: str, raft: str, nonvoter: bool) -> None:
    """Make PEER a member; start it before or after. It learns first, and then votes.

    For one that is a member already: give it another address.
    """
    _change(connection, lambda client: client.add_member(peer, "nonvoter" if nonvoter else "voter", raft))


@members.command("remove")
@click.argument("peer")
@with_connection
def remove_member(connection: CliConnection, peer: str) -> None:
    """Take PEER out, whether it runs or not. What it was running is run again by others."""
    _change(connection, lambda client: client.remove_member(peer))


@members.command()
@click.option("--uses", type=click.IntRange(1, 64), default=1, help="So many peers may join with it (default 1).")
@click.option(
    "--ttl", type=click.FloatRange(1, 2_592_000), default=3_600.0, metavar="S", help="Seconds (default 3600)."
)
@click.option("--voter", is_flag=True, help="They will vote; otherwise they follow and run tasks.")
@with_connection
def invite(connection: CliConnection, uses: int, ttl: float, voter: bool) -> None:
    """Make a token with which new peers may join, and print the command to type there. It is shown this once."""
    with connection.client() as client:
        made = client.operations.create_join_token(uses=uses, ttl=ttl, role="voter" if voter else "nonvoter")
    if connection.output.is_json:
        connection.output.record(msgspec.to_builtins(made))
        return
    click.echo(f"quorate peer --join {made.join} --token {made.token}")
    if made.join.startswith("https:") and not made.certificates:
        click.echo(
            "That peer cannot make certificates: name one that has ca.key beside its ca.pem, or bring certificates.",
            err=True,
        )


@members.command()
@with_connection
def invitations(connection: CliConnection) -> None:
    """Invitations, and who has come with them."""
    with connection.client() as client:
        found = [msgspec.to_builtins(one) for one in client.operations.join_tokens()]
    connection.output.rows(("id", "role", "uses", "joined", "expires_at", "by"), found)


@members.command()
@click.argument("invitation")
@with_connection
def revoke(connection: CliConnection, invitation: str) -> None:
    """Let nobody join with INVITATION (its id) any more. Who has joined stays."""
    with connection.client() as client:
        client.operations.revoke_join_token(invitation)
    connection.output.record({"id": invitation, "revoked": True})


@members.command()
@click.argument("peer")
@with_connection
def promote(connection: CliConnection, peer: str) -> None:
    """Let PEER vote."""
    _change(connection, lambda client: _set_role(client, peer, "voter"))


@members.command()
@click.argument("peer")
@with_connection
def demote(connection: CliConnection, peer: str) -> None:
    """Let PEER vote no more; it goes on running tasks."""
    _change(connection, lambda client: _set_role(client, peer, "nonvoter"))


def _set_role(client: Client, peer: str, role: MemberRole) -> MemberChange:
    """A name that is mistyped must not become a member that never comes."""
    if peer not in (known := [member["id"] for member in client.cluster()["peers"]]):
        to_do = f"There are {', '.join(known)}. A new one comes with `quorate members add {peer}`."
        raise CommandError(f"{peer!r} is not a member of this cluster", to_do, ExitCode.NOT_FOUND)
    return client.add_member(peer, role)


def _change(connection: CliConnection, change: Callable[[Client], MemberChange]) -> None:
    with connection.client() as client:
        changed = change(client)
    connection.output.record({"id": changed.id, "role": changed.role or "none"})


@click.group()
def leader() -> None:
    """Who leads."""


@leader.command("show")
@with_connection
def show_leader(connection: CliConnection) -> None:
    """The leader and its term, as the peer that answers sees it."""
    with connection.client() as client:
        cluster = client.cluster()
    names = ("leader", "term", "commit_index", "peer", "role", "stale_s", "island")
    connection.output.record({name: cluster.get(name) for name in names})


@leader.command("transfer")
@click.argument("to", required=False)
@with_connection
def transfer_leadership(connection: CliConnection, to: str | None) -> None:
    """Hand leadership to the peer TO, or to the fittest; done when that one leads. Writes wait for a moment."""
    with connection.client() as client:
        connection.output.record(msgspec.to_builtins(client.operations.transfer_leadership(to)))


@click.command()
@CONSISTENCY
@with_connection
def failures(connection: CliConnection, consistency: Consistency) -> None:
    """Peers that failed: what that meant, what was planned, and what became of it.

    KIND: silent (dead, hanging or cut off), or restarted before anybody noticed. RUNNING: what was lost with it. PLAN:
    elsewhere, or await a peer that has the handlers. EXPECTED S, RECOVERED S: until all of it ran again.
    """
    with connection.client() as client:
        found = [msgspec.to_builtins(one) for one in client.operations.failures(consistency)]
    if not connection.output.is_json:
        found = [
            one | one["assessment"] | one["plan"] | one["result"] | {"plan": one["plan"]["action"]} for one in found
        ]
    connection.output.rows(FAILURE_COLUMNS, found)


@click.command()
@with_connection
def openapi(connection: CliConnection) -> None:
    """What the peers accept and answer, as an OpenAPI document."""
    with connection.client() as client:
        connection.output.document(client.openapi())


COMMANDS = {"members": members, "leader": leader, "failures": failures, "openapi": openapi}
