"""Output shared by the commands that revoke credentials."""

from collections.abc import Sequence

import click

from quorate.cli.common.connection import CliConnection
from quorate.cli.common.output import to_dict

REVOCATION_COLUMNS = ("id", "principal", "revoked_at")


def revoke(connection: CliConnection, *, tokens: Sequence[str] = (), certificates: Sequence[str] = ()) -> None:
    """Revoke credentials and print the result."""
    with connection.client() as client:
        result = client.operations.revoke(tokens=tokens, certificates=certificates)
    if connection.output.is_json:
        connection.output.document(result)
    else:
        connection.output.rows(REVOCATION_COLUMNS, map(to_dict, result.revoked))
    warn_if_pending(result.pending)


def warn_if_pending(pending: Sequence[str]) -> None:
    if pending:
        click.echo(
            f"Warning: not applied yet by {', '.join(pending)}. A peer that is running but cannot reach the leader "
            "still accepts the revoked credentials.",
            err=True,
        )
