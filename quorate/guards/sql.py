"""A guard for whatever one transaction of an SQL database changes.

Law: `admit` and the changes stand in one transaction. The row it writes stays locked until the end of that: whoever
comes with another fence waits, and is then judged by the number that was committed.
"""

from collections.abc import Mapping
from typing import Any, Literal, Protocol

from quorate.guards.fence import FenceRejectedError, require_fence

TABLE = "CREATE TABLE IF NOT EXISTS quorate_fences (resource VARCHAR(255) PRIMARY KEY, fence BIGINT NOT NULL)"
"""Made once, with the tables it guards."""
UPSERT_FENCE = (
    "INSERT INTO quorate_fences (resource, fence) VALUES (:resource, :fence)"
    " ON CONFLICT (resource) DO UPDATE SET fence = excluded.fence WHERE quorate_fences.fence <= excluded.fence"
)
"""Changes one row, or none if the fence is stale. SQLite (3.24 or newer) and PostgreSQL take the same words."""
SELECT_FENCE = "SELECT fence FROM quorate_fences WHERE resource = :resource"

ParamStyle = Literal["named", "pyformat"]
"""How a driver marks parameters: `:name` (sqlite3) or `%(name)s` (psycopg)."""


class DbCursor(Protocol):
    @property
    def rowcount(self) -> int: ...
    def execute(self, statement: Any, parameters: Any, /) -> object: ...
    def fetchone(self) -> Any: ...
    def close(self) -> None: ...


class DbConnection(Protocol):
    """As of PEP 249."""

    def cursor(self) -> Any: ...


def check_fence(connection: DbConnection, resource: str, fence: int | None, style: ParamStyle = "named") -> None:
    """Call it first in a transaction. Raises Stale, and then the transaction has changed nothing: end it.

    resource: a name for all that shares one fence, e.g. the table. Raises RuntimeError if sqlite3 is in no transaction
    afterwards, because then nothing would be guarded.
    """
    asked = {"resource": resource, "fence": require_fence(resource, fence)}
    cursor: DbCursor = connection.cursor()
    try:
        cursor.execute(_apply_param_style(UPSERT_FENCE, asked, style), asked)
        if cursor.rowcount != 1:
            cursor.execute(_apply_param_style(SELECT_FENCE, asked, style), asked)
            row = cursor.fetchone()
            raise FenceRejectedError(resource, fence, row and int(row[0]))
    finally:
        cursor.close()
    if getattr(connection, "in_transaction", True) is False:
        raise RuntimeError("this connection commits each statement by itself: BEGIN a transaction before `admit`")


def _apply_param_style(statement: str, names: Mapping[str, object], style: ParamStyle) -> str:
    if style == "pyformat":
        for name in names:
            statement = statement.replace(f":{name}", f"%({name})s")
    return statement
