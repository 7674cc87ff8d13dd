"""Output shared by the commands that revoke credentials."""

from collections.abc import Sequence

from quorate.cli.common.connection import CliConnection
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.output import warn

REVOCATION_COLUMNS = ("id", "principal", "revoked_at")


def revoke(connection: CliConnection, *, tokens: Sequence[str] = (), certificates: Sequence[str] = ()) -> None:
    """Revoke credentials and print the result."""
    result = connection.client().operations.revoke(tokens=tokens, certificates=certificates)
    if connection.output.is_json:
        connection.output.document(result)
    else:
        connection.output.rows(REVOCATION_COLUMNS, result.revoked)
    report_pending(result.pending, result.pending_shards)


def report_pending(pending: Sequence[str], pending_shards: Sequence[str]) -> None:
    """Warn about lagging members. Fail if a shard was not reached, because the credentials can still write there."""
    if pending:
        warn(
            f"Warning: not applied yet by {', '.join(pending)}. A peer that is running but cannot reach the leader "
            "still accepts the revoked credentials."
        )
    if pending_shards:
        raise CommandError(
            f"the revocation is committed, but has not reached these shards yet: {', '.join(pending_shards)}",
            "They accept the revoked credentials until they are reachable again, and then receive the revocation "
            "automatically. Check with `quorate cluster revocations list`.",
            ExitCode.UNKNOWN,
        )
