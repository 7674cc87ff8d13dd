"""A fencing guard for SQL transactions.

`check_fence` must run in the same transaction as the guarded writes. The row that stores the fencing token stays locked
until the transaction ends, so a concurrent writer waits and is then checked against the committed token.
"""

import re
from contextlib import closing
from typing import Any, Literal, Protocol

from quorate.guards.fence import FenceRejectedError, require_fence

__all__ = ["SELECT_FENCE", "TABLE", "UPSERT_FENCE", "DbConnection", "ParamStyle", "check_fence"]

TABLE = "CREATE TABLE IF NOT EXISTS quorate_fences (resource VARCHAR(255) PRIMARY KEY, fence BIGINT NOT NULL)"
"""The statement that creates the token table. Run it once, with the rest of the schema."""
UPSERT_FENCE = (
    "INSERT INTO quorate_fences (resource, fence) VALUES (:resource, :fence)"
    " ON CONFLICT (resource) DO UPDATE SET fence = excluded.fence WHERE quorate_fences.fence <= excluded.fence"
)
"""The statement that records a fencing token.

It changes one row, or none if the token is stale. It works on PostgreSQL and on SQLite 3.24 or later.
"""
SELECT_FENCE = "SELECT fence FROM quorate_fences WHERE resource = :resource"

ParamStyle = Literal["named", "pyformat"]
"""The driver's parameter style: `:name` (sqlite3) or `%(name)s` (psycopg)."""


class DbConnection(Protocol):
    """The part of a PEP 249 connection that the guard uses."""

    def cursor(self) -> Any: ...


def check_fence(connection: DbConnection, resource: str, fence: int | None, style: ParamStyle = "named") -> None:
    """Check and record a fencing token. Call this first in the transaction.

    Args:
        connection: A PEP 249 connection.
        resource: A name for the data that the token protects, such as a table name.
        fence: The caller's fencing token.
        style: The driver's parameter style: "named" for sqlite3, or "pyformat" for psycopg.

    Raises:
        FenceRejectedError: The token is missing or stale. Roll back the transaction.
        RuntimeError: The sqlite3 connection is in autocommit mode, so later writes would be unguarded.
    """
    parameters = {"resource": resource, "fence": require_fence(resource, fence)}
    with closing(connection.cursor()) as cursor:
        cursor.execute(_apply_param_style(UPSERT_FENCE, style), parameters)
        if cursor.rowcount != 1:
            cursor.execute(_apply_param_style(SELECT_FENCE, style), parameters)
            row = cursor.fetchone()
            raise FenceRejectedError(resource, fence, row and int(row[0]))
    if getattr(connection, "in_transaction", True) is False:
        raise RuntimeError("the connection is in autocommit mode; BEGIN a transaction before calling check_fence")


def _apply_param_style(statement: str, style: ParamStyle) -> str:
    return re.sub(r":(\w+)", r"%(\1)s", statement) if style == "pyformat" else statement
