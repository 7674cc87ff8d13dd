"""Read finished tasks from the history database.

Invariant: a record is returned only if its checksum matches, and every query ends its read transaction before
returning.
"""

import sqlite3
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from itertools import islice
from pathlib import Path

import msgspec

from quorate.consensus.fsm import SeqRange, TaskFilter, payload_bytes
from quorate.node.history.database import checksum_of, corruption_error, open_for_reading, translate_error
from quorate.node.history.failures import FailureGroup, FailureQuery, FailureSummary, build_failure_query
from quorate.node.history.query import build_list_query
from quorate.scheduling.model.task import Task, TaskId

LIST_BYTES = 4 * 1024 * 1024
"""A listing ends with the task at which its payload exceeds this size."""

_BY_ID = "SELECT checksum, record FROM ended WHERE id = ?"
_BY_KEY = """
SELECT checksum, record FROM ended WHERE namespace = ? AND key = ? AND key <> '' ORDER BY seq DESC, end_seq DESC LIMIT 1
"""
_USED_KEYS = "SELECT key FROM ended WHERE namespace = ? AND key <> '' AND key IN ({})"
_KEYS_PER_QUERY = 500
_BY_END = "SELECT checksum, record FROM ended WHERE end_seq = ?"
_BETWEEN = "SELECT checksum, record FROM ended WHERE end_seq > ? AND end_seq <= ? ORDER BY end_seq"
_decode = msgspec.msgpack.Decoder(Task).decode


def take_bytes(rows: Iterable[Task], limit_bytes: int) -> list[Task]:
    """Return the first rows, up to and including the one at which their payload exceeds `limit_bytes`."""
    taken = []
    for row in rows:
        taken.append(row)
        limit_bytes -= payload_bytes(row)
        if limit_bytes < 0:
            break
    return taken


class HistoryReader:
    """A read connection, used by one thread at a time. Any query can raise HistoryError."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._connection = open_for_reading(path)

    def find(self, task: TaskId) -> Task | None:
        return next(iter(self._fetch_tasks(_BY_ID, (task,))), None)

    def find_key(self, namespace: str, key: str) -> Task | None:
        return next(iter(self._fetch_tasks(_BY_KEY, (namespace, key))), None)

    def used_keys(self, namespace: str, keys: Sequence[str]) -> set[str]:
        used: set[str] = set()
        for start in range(0, len(keys), _KEYS_PER_QUERY):
            part = keys[start : start + _KEYS_PER_QUERY]
            sql = _USED_KEYS.format(",".join("?" * len(part)))
            used.update([str(row[0]) for row in self._execute(sql, (namespace, *part))])
        return used

    def id_at(self, end_seq: int) -> str | None:
        found = self._execute("SELECT id FROM ended WHERE end_seq = ?", (end_seq,))
        return str(found[0][0]) if found else None

    def between(self, after_end: int, upto_end: int, limit_bytes: int) -> tuple[list[Task], int]:
        """Return a range of finished tasks in completion order, and the last sequence number (`end_seq`) scanned.

        The scan stops after about `limit_bytes`, but returns at least one task if the range contains any.
        """
        rows: list[Task] = []
        with self._cursor(_BETWEEN, (after_end, upto_end)) as cursor:
            for checksum, record in cursor:
                rows.append(self._decode_record(checksum, record))
                limit_bytes -= len(record)
                if limit_bytes <= 0:
                    return rows, rows[-1].end_seq
        return rows, upto_end

    def query(self, task_filter: TaskFilter, window: SeqRange, limit: int, floor: tuple[int, int]) -> list[Task]:
        """Return up to `limit` matching tasks that have not expired, in the sort order that `window` specifies."""
        with self._cursor(*build_list_query(task_filter, window, floor)) as cursor:
            rows = (self._decode_record(checksum, record) for checksum, record in cursor)
            return take_bytes(islice(filter(task_filter.matches, rows), limit), LIST_BYTES)

    def summarize_failures(self, query: FailureQuery) -> FailureSummary:
        with self._cursor(*build_failure_query(query)) as cursor:
            rows = cursor.fetchall()
        groups = [
            FailureGroup(size, latest)
            for size, end_seq in rows[: query.max_groups]
            for latest in self._fetch_tasks(_BY_END, (end_seq,))
        ]
        return FailureSummary(sum(size for size, _ in rows), groups)

    def check_integrity(self) -> str | None:
        """Scan the whole database and return the first integrity error, or None."""
        found = str(self._execute("PRAGMA quick_check(1)", ())[0][0])
        return None if found == "ok" else found

    def interrupt(self) -> None:
        """Abort a query that is running in another thread."""
        self._connection.interrupt()

    def close(self) -> None:
        self._connection.close()

    def _fetch_tasks(self, sql: str, values: tuple[object, ...] | Mapping[str, object]) -> list[Task]:
        return [self._decode_record(checksum, record) for checksum, record in self._execute(sql, values)]

    def _execute(self, sql: str, values: tuple[object, ...] | Mapping[str, object]) -> list[tuple[int, bytes]]:
        try:
            return self._connection.execute(sql, values).fetchall()
        except sqlite3.Error as error:
            raise translate_error(self._path, error) from error

    @contextmanager
    def _cursor(self, sql: str, values: tuple[object, ...]) -> Iterator[sqlite3.Cursor]:
        """Run a query whose rows are read one at a time, so that the caller can stop early."""
        try:
            with closing(self._connection.execute(sql, values)) as cursor:
                yield cursor
        except sqlite3.Error as error:
            raise translate_error(self._path, error) from error

    def _decode_record(self, checksum: int, record: bytes) -> Task:
        if checksum_of(record) != checksum:
            raise corruption_error(self._path, "a stored task does not match its checksum")
        try:
            return _decode(record)
        except msgspec.DecodeError as error:
            raise corruption_error(self._path, error) from error
