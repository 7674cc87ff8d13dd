"""The SQL statements on the table of transactional submissions. They work on PostgreSQL, MySQL and SQLite.

Invariants:
- Each statement of a relay commits by itself, so no lock outlasts it.
- A relay never waits for a row that it has not selected, such as one whose transaction is still open.
- No statement assumes that rows become visible in the order of `ordinal`, because transactions commit in any order.
- Rows that keep failing never hold back a new row, except in their own stream.
- On PostgreSQL, a row is never left in a table that the relay does not read.
- A relay writes only after a read has found work, so an idle one never takes SQLite's write lock.
"""

# Only the table's name, column names and placeholders are put into the statements.
# ruff: noqa: S608

import sqlite3
import threading
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple, Protocol

import msgspec

from quorate.client.transactional.rows import Row

TABLE_NAME = "quorate_submission"
ID_INDEX_NAME = "quorate_submission_id"
MAX_ROUND_ROWS = 100
MAX_ROUND_BYTES = 256 * 1024
"""A round has at least one row, even if that is larger."""
RECEIPT_RETENTION_MS = 30 * 24 * 3600 * 1000
"""How long a delivered row stays, if it stays at all."""

_FIELDS = Row.__struct_fields__
_COLUMNS = ", ".join(_FIELDS)
_COLUMNS_WITHOUT_BODY = ", ".join("''" if name == "body" else name for name in _FIELDS)
_UNCLAIM = "claim = '', sent_ms = CASE WHEN sent_ms = :unsent_ms THEN 0 ELSE sent_ms END"
"""Ends a claim. With the claim's time as `unsent_ms`, it also resets a `sent_ms` that only this claim has set."""
_TABLE_OID = "CAST(CAST(to_regclass(:table) AS oid) AS bigint)"
"""The table that the name stands for in the `search_path` of a PostgreSQL session."""


class Result(NamedTuple):
    """The rows that a statement has returned, and the number that it has changed."""

    rows: Sequence[Sequence[Any]]
    changed: int


Execute = Callable[[str, Mapping[str, Any]], Result]
"""Runs a statement whose parameters are written as `:name`."""


class Database(Protocol):
    """A framework's access to the database that has the table. It is thread-safe."""

    @property
    def table_name(self) -> str:
        """The quoted name of the table."""

    @property
    def vendor(self) -> str:
        """The kind of server, such as "postgresql", "sqlite" or "mysql", which includes MariaDB."""

    def execute(self, statement: str, parameters: Mapping[str, Any], /) -> Result:
        """Run a statement and commit it. In Django, it joins the calling thread's transaction, if there is one."""

    def close(self) -> None:
        """Close the connection of the relay, which calls this when it becomes idle."""

    def is_in_memory(self) -> bool:
        """Return whether the database is an in-memory one, which another thread cannot use safely."""

    def hides_delivery(self) -> bool:
        """Return whether the calling thread's transaction locks the relay out, or would not see what it does."""


class MemoryDatabase:
    """A private table for tests. It receives a row when the application commits."""

    table_name = TABLE_NAME
    vendor = "sqlite"

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._connection = sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False)
        self._connection.execute(f"CREATE TABLE {TABLE_NAME} (ordinal INTEGER PRIMARY KEY, {_COLUMNS})")
        weakref.finalize(self, self._connection.close)

    def execute(self, statement: str, parameters: Mapping[str, Any], /) -> Result:
        with self._lock:
            cursor = self._connection.execute(statement, parameters)
            return Result(cursor.fetchall(), cursor.rowcount)

    def close(self) -> None:
        self._connection.close()

    def is_in_memory(self) -> bool:
        return True

    def hides_delivery(self) -> bool:
        return False


class Claim(NamedTuple):
    """The lease of one round on its rows.

    It only saves work and keeps streams in order. Idempotency keys make it harmless if two rounds send the same row.
    """

    token: str
    at_ms: int
    until_ms: int


class SubmissionTable:
    """The rows of an application, which all go to one cluster."""

    def __init__(self, database: Database) -> None:
        self.database = database
        self._name = database.table_name
        self._checked_oid: int | None = None
        """The OID of the PostgreSQL table that the relay is known to read, so that `insert` checks it only once."""
        self._update = f"UPDATE {self._name}"
        self._delete = f"DELETE FROM {self._name}"
        if database.vendor == "mysql":
            # MySQL locks every row that a write examines, and prefers to scan a small table. Without the index, a relay
            # would wait for each open transaction that has submitted a task, and relays would deadlock.
            self._update = f"UPDATE {self._name} FORCE INDEX ({ID_INDEX_NAME})"
            self._delete = f"DELETE {self._name} FROM {self._name} FORCE INDEX ({ID_INDEX_NAME})"

    # --- The application ---

    def insert(self, row: Row, execute: Execute) -> None:
        """Write a row with the caller's connection.

        With a PostgreSQL schema for each tenant, `search_path` can select a copy of the table that no relay reads. The
        task would never run, so this raises `RuntimeError` instead.
        """
        values = ", ".join(f":{name}" for name in _FIELDS)
        statement = f"INSERT INTO {self._name} ({_COLUMNS}) VALUES ({values})"
        parameters = msgspec.structs.asdict(row)
        if self.database.vendor != "postgresql":
            execute(statement, parameters)
            return
        ((oid,),) = execute(f"{statement} RETURNING {_TABLE_OID}", parameters | {"table": self._name}).rows
        if oid != self._checked_oid and self._is_other_table(oid, execute):
            execute(f"{self._delete} WHERE id = :id", {"id": row.id})
            raise RuntimeError(
                f"the submission would never be delivered, because this transaction's `search_path` selects a table "
                f"{self._name} that the relay does not read; keep only the table in the schema that a new connection "
                "uses, and see `quorate docs reference/transactions#postgresql-schemas`"
            )
        self._checked_oid = oid

    def _is_other_table(self, oid: int, execute: Execute) -> bool:
        """Return whether the relay reads another table than the caller's, or finds none.

        `oid` identifies the table into which the caller's `execute` has inserted.
        """
        # First try to answer on the caller's connection, because a second one might have to wait for a pool.
        # The relay uses the default `search_path` (`reset_val`). The query returns a boolean for each table of this
        # name: whether the caller's path (`setting`) is the default, or the default includes its schema (`nspname`).
        is_found_by_default = (
            "SELECT setting = reset_val OR nspname = ANY(string_to_array(replace(reset_val, ' ', ''), ',')) "
            "FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace, pg_settings "
            "WHERE relname = :name AND name = 'search_path'"
        )
        found_by_relay = [found for (found,) in execute(is_found_by_default, {"name": TABLE_NAME}).rows]
        if found_by_relay == [True]:  # Only one table has this name, and the relay finds it.
            return False
        # Otherwise, look up the table as the relay does. In this thread, Django would use the caller's connection.
        with ThreadPoolExecutor(1) as thread:
            relay_table = thread.submit(self._run, f"SELECT {_TABLE_OID}", table=self._name).result()
        return bool(relay_table.rows[0][0] != oid)

    def find(self, submission_id: str, *, with_body: bool = False) -> Row | None:
        columns = _COLUMNS if with_body else _COLUMNS_WITHOUT_BODY
        statement = f"SELECT {columns} FROM {self._name} WHERE id = :id"
        return next(map(_to_row, self._run(statement, id=submission_id).rows), None)

    # --- The relay ---

    def list_due(self, now_ms: int) -> list[str]:
        """Return the IDs of the rows for the next round, within `MAX_ROUND_ROWS` and `MAX_ROUND_BYTES`.

        These are normally the oldest due rows. But if one of them has failed more than once, up to half of the round is
        first filled with rows that have not. Otherwise, a large number of old failing rows could fill every round, and
        newer rows would never be sent.
        """
        due = self._select_due(now_ms, MAX_ROUND_ROWS)
        if any(attempts > 1 for *_, attempts in due):
            due = [*self._select_due(now_ms, MAX_ROUND_ROWS // 2, skips_failing=True), *due]
        sizes = {submission_id: size_bytes for submission_id, size_bytes, _ in due}  # This removes duplicates.
        ids = list[str]()
        total_bytes = 0
        for submission_id, size_bytes in sizes.items():
            total_bytes += size_bytes
            is_too_large = total_bytes > MAX_ROUND_BYTES and len(ids) > 0  # The first row is taken at any size.
            if len(ids) == MAX_ROUND_ROWS or is_too_large:
                break
            ids.append(submission_id)
        return ids

    def _select_due(self, now_ms: int, limit: int, *, skips_failing: bool = False) -> Sequence[Sequence[Any]]:
        """Return the ID, size and number of attempts of the oldest due rows.

        With `skips_failing`, omit the rows that have failed more than once. A row is also omitted if it would overtake
        an earlier one (see `_is_in_order`). In the SQL, `t` is the row and `e` an earlier row of its stream.
        """

        def is_ready(row: str) -> str:
            is_due = f"{row}.due_ms <= :now_ms"
            return f"{is_due} AND {row}.attempts <= 1" if skips_failing else is_due

        is_in_order = self._is_in_order(f"NOT ({is_ready('e')})")
        statement = (
            f"SELECT id, size_bytes, attempts FROM {self._name} t WHERE state = 'pending' "
            f"AND {is_ready('t')} AND {is_in_order} ORDER BY ordinal LIMIT {limit}"
        )
        # This round has no claim yet. With an empty token, every existing claim counts as another round's.
        return self._run(statement, now_ms=now_ms, token="").rows

    def claim(self, ids: Sequence[str], claim: Claim) -> list[Row]:
        """Reserve those of the given rows that are still due, and return the rows that the round may send.

        A claim sets `due_ms` to its own expiry, which hides the row from other rounds until then. It also sets
        `sent_ms`, unless an earlier round has. `sent_ms` is the earliest time at which the cluster may have accepted
        the row. It is written before the row is sent, because the relay may crash right after sending.

        A claimed row is not returned if it would overtake an earlier row that this round has not claimed.
        """
        values = {"token": claim.token, "now_ms": claim.at_ms}
        update = (
            f"{self._update} SET claim = :token, due_ms = :until_ms, "
            "sent_ms = CASE WHEN sent_ms = 0 THEN :now_ms ELSE sent_ms END "
            "WHERE id IN (:ids) AND state = 'pending' AND due_ms <= :now_ms"
        )
        if not self._run(update, ids, until_ms=claim.until_ms, **values).changed:
            return []
        select = (
            f"SELECT {_COLUMNS} FROM {self._name} t WHERE id IN (:ids) AND claim = :token "
            f"AND {self._is_in_order('e.claim <> :token')} ORDER BY ordinal"
        )
        return list(map(_to_row, self._run(select, ids, **values).rows))

    def _is_in_order(self, is_held_back: str) -> str:
        """Return the SQL condition under which the row `t` may be sent without overtaking an earlier row.

        A row without a stream always may. Any other row must meet two conditions. First, its stream has no earlier
        pending row `e` that is left out of this round. `is_held_back` is the SQL condition under which `e` is left out.
        Second, no other round is sending an earlier row of any stream. This is needed because one workflow can have
        several streams, for example if one signal names it by its ID and another by its unique key.

        The statement must have the parameters `:now_ms` and `:token`, which identifies this round's claim.
        """
        earlier_in_stream = (
            f"SELECT 1 FROM {self._name} e WHERE e.stream = t.stream AND e.ordinal < t.ordinal "
            f"AND e.state = 'pending' AND {is_held_back}"
        )
        first_in_flight = (
            f"SELECT MIN(ordinal) FROM {self._name} WHERE state = 'pending' "
            "AND stream <> '' AND claim <> '' AND claim <> :token AND due_ms > :now_ms"
        )
        is_first = f"t.ordinal <= COALESCE(({first_in_flight}), t.ordinal) AND NOT EXISTS ({earlier_in_stream})"
        return f"(t.stream = '' OR ({is_first}))"

    def delete(self, ids: Sequence[str]) -> None:
        """Delete rows that have been delivered, whichever round has claimed them."""
        if self.database.vendor != "mysql":
            self._run(f"{self._delete} WHERE id IN (:ids)", ids)
            return
        # Despite `FORCE INDEX`, MariaDB scans the table if one statement deletes most of its rows. The scan would wait
        # for the rows of open transactions, so each row is deleted by itself.
        for submission_id in ids:
            self._run(f"{self._delete} WHERE id = :id", id=submission_id)

    def keep_receipt(self, submission_id: str, task: str, now_ms: int) -> None:
        """Mark a row as delivered and drop its body. It stays only to map the submission ID to the task.

        For such a row, `due_ms` is the time from which `delete_expired` may delete it.
        """
        statement = (
            f"{self._update} SET state = 'delivered', task = :task, body = '', size_bytes = 0, claim = '', "
            "error = '', due_ms = :due_ms WHERE id = :id"
        )
        self._run(statement, id=submission_id, task=task, due_ms=now_ms + RECEIPT_RETENTION_MS)

    def release(self, ids: Sequence[str], claim: Claim) -> None:
        """Give back rows that the round has not sent."""
        statement = f"{self._update} SET {_UNCLAIM}, due_ms = 0 WHERE id IN (:ids) AND claim = :token"
        self._run(statement, ids, token=claim.token, unsent_ms=claim.at_ms)

    def record_failure(
        self, ids: Sequence[str], claim: Claim, error: str, retry_at_ms: int | None, *, is_in_doubt: bool
    ) -> None:
        """End the claim on rows that have failed. Postpone them or, without a time for the retry, reject them."""
        statement = (
            f"{self._update} SET {_UNCLAIM}, state = :state, due_ms = :due_ms, error = :error, "
            "attempts = attempts + 1 WHERE id IN (:ids) AND claim = :token"
        )
        state = "rejected" if retry_at_ms is None else "pending"
        # A claim sets a row's `sent_ms` to the time of the claim, unless the row already has one. `_UNCLAIM` marks the
        # row as never sent again, by resetting `sent_ms` to 0, if `sent_ms` equals `unsent_ms`.
        if is_in_doubt:
            unsent_ms = 0  # The cluster may have accepted the rows. No claimed row has this value, so none is marked.
        else:
            unsent_ms = claim.at_ms  # A row that an earlier round left in doubt has an older time, and is not marked.
        self._run(
            statement, ids, token=claim.token, unsent_ms=unsent_ms, state=state, due_ms=retry_at_ms or 0, error=error
        )

    def find_next_due_ms(self, now_ms: int) -> int | None:
        """Return the time at which the next postponed row becomes due, or the next claim expires."""
        statement = f"SELECT MIN(due_ms) FROM {self._name} WHERE state = 'pending' AND due_ms > :now_ms"
        due_ms: int | None = self._run(statement, now_ms=now_ms).rows[0][0]
        return due_ms

    def delete_expired(self, now_ms: int) -> bool:
        """Delete some of the delivered rows whose time is up, and return whether there were any."""
        statement = (
            f"SELECT id FROM {self._name} WHERE state = 'delivered' AND due_ms <= :now_ms LIMIT {MAX_ROUND_ROWS}"
        )
        if ids := [submission_id for (submission_id,) in self._run(statement, now_ms=now_ms).rows]:
            self.delete(ids)
        return bool(ids)

    # --- The operator ---

    def list_undelivered(self) -> Iterator[Row]:
        """Yield the pending and rejected rows without their bodies, oldest first."""
        statement = (
            f"SELECT ordinal, {_COLUMNS_WITHOUT_BODY} FROM {self._name} "
            f"WHERE state IN ('pending', 'rejected') AND ordinal > :ordinal ORDER BY ordinal LIMIT {MAX_ROUND_ROWS}"
        )
        last_ordinal = 0
        while page := self._run(statement, ordinal=last_ordinal).rows:
            for ordinal, *columns in page:
                yield _to_row(columns)
                last_ordinal = ordinal

    def summarize(self) -> dict[str, tuple[int, int]]:
        """Return the number of rows and the oldest `created_ms`, for the states `pending` and `rejected`."""
        statement = (
            f"SELECT state, COUNT(*), MIN(created_ms) FROM {self._name} WHERE state IN ('pending', 'rejected') "
            "GROUP BY state"
        )
        return {state: (count, oldest_ms) for state, count, oldest_ms in self._run(statement).rows}

    def retry(self, submission_id: str) -> bool:
        """Make a rejected row pending again, and return whether there was one with this ID.

        This also clears `sent_ms`. A row that was rejected for having been in doubt too long (`DOUBT_LIMIT_MS`) would
        otherwise be rejected again without being sent.
        """
        statement = (
            f"{self._update} SET state = 'pending', due_ms = 0, sent_ms = 0, attempts = 0, error = '' "
            "WHERE id = :id AND state = 'rejected'"
        )
        return self._run(statement, id=submission_id).changed > 0

    def discard(self, submission_id: str) -> bool:
        statement = f"{self._delete} WHERE id = :id AND state IN ('pending', 'rejected') AND claim = ''"
        return self._run(statement, id=submission_id).changed > 0

    def _run(self, statement: str, ids: Sequence[str] = (), /, **values: object) -> Result:
        """Execute a statement, in which `:ids` stands for one placeholder for each of the `ids`."""
        numbered = {f"id{number}": submission_id for number, submission_id in enumerate(ids)}
        statement = statement.replace(":ids", ", ".join(f":{name}" for name in numbered))
        return self.database.execute(statement, numbered | values)


def _to_row(values: Sequence[Any]) -> Row:
    return Row(**dict(zip(_FIELDS, values, strict=True)))
