"""The `quorate member join-token` commands."""

import click
import msgspec

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.help import examples


@click.group()
def join_token() -> None:
    """Manage the tokens that let new peers join."""


@join_token.command(epilog=examples("member join-token create --voter --ttl 600"))
@click.option(
    "--uses", type=click.IntRange(1, 64), default=1, help="Number of peers that can join with the token (default: 1)."
)
@click.option(
    "--ttl",
    type=click.FloatRange(1, 2_592_000),
    default=3_600.0,
    metavar="SECONDS",
    help="Time until the token expires (default: 3600).",
)
@click.option("--voter", is_flag=True, help="Add the joining peers as voters instead of non-voting members.")
@with_connection
def create(connection: CliConnection, uses: int, ttl: float, voter: bool) -> None:
    """Create a join token and print the command that uses it.

    The token is shown only once.
    """
    with connection.client() as client:
        created = client.operations.create_join_token(uses=uses, ttl=ttl, role="voter" if voter else "nonvoter")
    if connection.output.is_json:
        connection.output.record(msgspec.to_builtins(created))
        return
    click.echo(f"quorate peer --join {created.url} --token {created.token}")
    if created.url.startswith("https:") and not created.issues_certificates:
        click.echo(
            (
                "This peer cannot issue certificates. Use a peer that has ca.key next to its ca.pem, or "
                "provide certificates for the new peer."
            ),
            err=True,
        )


@join_token.command("list")
@with_connection
def list_tokens(connection: CliConnection) -> None:
    """List join tokens and the peers that have used them."""
    with connection.client() as client:
        found = [msgspec.to_builtins(entry) for entry in client.operations.join_tokens()]
    connection.output.rows(("id", "role", "uses", "joined", "expires_at", "principal"), found)


@join_token.command(epilog=examples('member join-token revoke "$TOKEN_ID"'))
@click.argument("token_id", metavar="ID")
@with_connection
def revoke(connection: CliConnection, token_id: str) -> None:
    """Revoke a join token.

    Peers that have already joined remain members.
    """
    with connection.client() as client:
        client.operations.revoke_join_token(token_id)
    connection.output.record({"id": token_id, "revoked": True})
