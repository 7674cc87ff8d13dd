"""The `quorate cluster revocations` commands."""

import click

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.help import examples
from quorate.cli.common.options import CONSISTENCY
from quorate.cli.common.output import to_dict
from quorate.cli.common.revocations import REVOCATION_COLUMNS
from quorate.client.protocol.filters import Consistency


@click.group()
def revocations() -> None:
    """List revoked tokens, certificates and peers."""


@revocations.command("list")
@CONSISTENCY
@with_connection
def list_revocations(connection: CliConnection, consistency: Consistency) -> None:
    """List all revocations, oldest first.

    They are made by `quorate tokens revoke`, `quorate certs revoke` and `quorate member remove`. PENDING SHARDS lists
    the shards that have not confirmed a revocation yet.
    """
    with connection.client() as client:
        found = client.operations.revocations(consistency)
    pending = ["pending_shards"] if any(entry.pending_shards for entry in found) else []
    connection.output.rows([*REVOCATION_COLUMNS, *pending], map(to_dict, found))


@revocations.command("delete", epilog=examples("cluster revocations delete certificate:5f3a9c"))
@click.argument("revocation_id", metavar="ID")
@with_connection
def delete_revocation(connection: CliConnection, revocation_id: str) -> None:
    """Delete a revocation.

    The credential becomes valid again, unless it has expired or is no longer in any peer's token file.
    """
    with connection.client() as client:
        client.operations.delete_revocation(revocation_id)
    connection.output.record({"id": revocation_id, "deleted": True})
