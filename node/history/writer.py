"""Write batches of finished tasks and archived records to the history database.

Each statement inserts up to hundreds of rows, because every SQLite call releases the GIL and must reacquire it from a
busy event loop.

Invariants:
- Rows are committed in the same transaction as the record of which sequence numbers and Raft log index they cover.
- If a task finished twice, for example after a manual retry, the row of the later completion (higher `end_seq`) is
  kept, whichever arrives first.
- Every statement names its columns, because a newer release may have added others.
"""

import os
import sqlite3
from collections.abc import Mapping, Sequence
from contextlib import closing
from itertools import product
from pathlib import Path

import msgspec

from quorate.consensus.protocol.levels import pack
from quorate.node.history.buffer import Spans
from quorate.node.history.damage import keep_copy
from quorate.node.history.database import BUSY_TIMEOUT_S, checksum_of
from quorate.node.system.private_files import open_private
from quorate.scheduling.model.failures import failure_group_of, was_retried
from quorate.scheduling.model.history import ArchivedRecord, HistoryRow, RetentionFloor, ShareId
from quorate.scheduling.model.task import Task

PRUNE_BATCH_ROWS = 500
PRUNE_BATCH_BYTES = 8 * 1024 * 1024
"""A transaction deletes up to this many expired rows and bytes more than it inserts, so pruning outpaces any load."""
VACUUM_PAGES = 1_024
"""The maximum number of free pages that one transaction returns to the file system."""
SPARE_PAGES = 64
SPARE_DIVISOR = 32
"""Free pages are retained for reuse until they exceed both `SPARE_PAGES` and 1/32 of the file."""

_ROWS_PER_CALL = (512, 64, 8, 1)
_COLUMNS = 24
_ROW = f"({', '.join('?' * _COLUMNS)})"
_INSERT = """
INSERT INTO ended (
    end_seq, id, seq, namespace, queue, handler, state, key, unique_key, ended_ms, ended_age, submitted_ms, schedule,
    parent, root, error, reason, workflow_role, failure_group, retried, labelled, is_failure, checksum, record
) VALUES {}
ON CONFLICT (end_seq) DO NOTHING
ON CONFLICT (id) DO UPDATE SET
    end_seq = excluded.end_seq, seq = excluded.seq, namespace = excluded.namespace, queue = excluded.queue,
    handler = excluded.handler, state = excluded.state, key = excluded.key, ended_ms = excluded.ended_ms,
    ended_age = excluded.ended_age, error = excluded.error, reason = excluded.reason, checksum = excluded.checksum,
    unique_key = excluded.unique_key, workflow_role = excluded.workflow_role, record = excluded.record,
    failure_group = excluded.failure_group, retried = excluded.retried, is_failure = excluded.is_failure
WHERE excluded.end_seq > ended.end_seq
"""
_STATEMENTS = {count: _INSERT.format(", ".join([_ROW] * count)) for count in _ROWS_PER_CALL}
_SPANS = "SELECT first, last FROM span"
_PROGRESS = "INSERT OR REPLACE INTO progress (name, value) VALUES ('readable_index', ?)"
_LABEL = "INSERT OR IGNORE INTO label (name, value, seq) VALUES (?, ?, ?)"
_INSERT_RECORDS = """
INSERT OR IGNORE INTO archived (end_seq, ended_age, namespace, is_failure, task, name, checksum, record) VALUES {}
"""
_RECORD_STATEMENTS = {
    count: _INSERT_RECORDS.format(", ".join(["(?, ?, ?, ?, ?, ?, ?, ?)"] * count)) for count in _ROWS_PER_CALL
}
_TABLES = ("ended", "archived")
_PURGE = "DELETE FROM {} WHERE end_seq BETWEEN ? AND ?"
_DISCARD = "DELETE FROM {} WHERE end_seq > ?"
_SHARES_WITH_EXPIRED_ROWS = """
WITH RECURSIVE share (name) AS (
    SELECT min(namespace) FROM {0} INDEXED BY {0}_by_share WHERE is_failure = ?1
    UNION ALL
    SELECT (SELECT min(namespace) FROM {0} INDEXED BY {0}_by_share WHERE is_failure = ?1 AND namespace > share.name)
    FROM share WHERE name IS NOT NULL
)
SELECT name FROM share WHERE ?2 >= (
    SELECT ended_age FROM {0} INDEXED BY {0}_by_share WHERE is_failure = ?1 AND namespace = share.name
    ORDER BY end_seq LIMIT 1
)
"""
"""Visits one index entry and one row for each namespace."""
_OLDEST = """
SELECT end_seq, ended_age, length(record) FROM {0} INDEXED BY {0}_by_share WHERE is_failure = ? AND namespace = ?
ORDER BY end_seq LIMIT ?
"""
_PRUNE = "DELETE FROM {0} INDEXED BY {0}_by_share WHERE is_failure = ? AND namespace = ? AND end_seq <= ?"


class HistoryBatch(msgspec.Struct):
    """The changes to write in one transaction."""

    rows: list[HistoryRow]
    spans: list[tuple[int, int]]
    readable_index: int
    purge: list[tuple[int, int]] = []
    """Inclusive `end_seq` ranges to delete."""
    size_bytes: int = 0
    """The payload of `rows`."""
    purge_chunks: int = 0
    """Number of queued deletions that this batch carries out. The store dequeues that many after the commit."""
    prune: RetentionFloor | None = None
    """The cutoff for expired rows, some of which the batch deletes."""
    checks_ages: bool = False
    """Whether to search all shares for rows whose retention period has ended, which is slower than following floors."""
    is_idle: bool = False
    """Whether no changes were pending, so that the batch only prunes and shrinks the files."""
    is_pruned: bool = False
    """Whether nothing remains to prune or shrink, set by the writer."""


class HistoryWriter:
    """The write connection. After startup, only the writer thread uses it."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection = connection
        self.spans = Spans(self._connection.execute(_SPANS))
        self._has_deleted = False
        """Whether rows were deleted since SQLite's write-ahead log was emptied. If not, it is left alone."""
        self._floors: Mapping[ShareId, int] = {}
        """The floors of the latest batch."""
        self._unpruned: dict[tuple[str, ShareId], None] = {}
        """The tables and shares that may have expired rows."""

    def stored_index(self) -> int:
        found = self._connection.execute("SELECT value FROM progress WHERE name = 'readable_index'").fetchall()
        return int(found[0][0]) if found else 0

    def execute(self, batch: HistoryBatch) -> None:
        """Commit a batch durably. Raises sqlite3.Error on failure."""
        with self._connection:  # This commits the transaction, or rolls it back after an error.
            self._connection.execute("BEGIN IMMEDIATE")
            # Prune first, so that the new rows reuse the freed pages.
            has_pruned = batch.prune is not None and self._prune(batch.prune, batch)
            self._write(batch)
        if batch.is_idle:
            batch.is_pruned = not has_pruned and not self._vacuum()
        if has_pruned or batch.purge or (batch.is_idle and not batch.is_pruned):
            self._has_deleted = True
        if batch.is_pruned and self._has_deleted:
            self._truncate_wal()

    def discard_after(self, end_seq: int, readable_index: int) -> None:
        """Delete the rows after `end_seq`, so that they count as missing."""
        with self._connection:
            self._connection.execute("BEGIN IMMEDIATE")
            for table in _TABLES:
                self._connection.execute(_DISCARD.format(table), (end_seq,))
            self._connection.execute("DELETE FROM span WHERE first > ?", (end_seq,))
            self._connection.execute("UPDATE span SET last = min(last, ?)", (end_seq,))
            self._connection.execute(_PROGRESS, (readable_index,))
        self.spans = Spans(self._connection.execute(_SPANS))

    def keep_copy(self, path: Path, scratch: Path) -> None:
        """Keep a copy of the database at `path` next to it. Raises HistoryError or sqlite3.Error."""
        keep_copy(path, self._connection, scratch)

    def replace_contents(self, source: sqlite3.Connection) -> None:
        """Overwrite the database with another one in one transaction. Open readers then see the new contents."""
        source.backup(self._connection)
        self._floors = {}
        self.spans = Spans(self._connection.execute(_SPANS))
        self._truncate_wal()

    def rewrite(self, scratch: Path) -> None:
        """Rebuild the database through a new file, which leaves deleted rows in no page. Raises sqlite3.Error.

        SQLite's `secure_delete` would not do, because it misses the copies of rows that it has moved between pages. A
        plain `VACUUM` would keep its copy in memory or outside the data directory.
        """
        os.close(open_private(scratch, os.O_WRONLY))
        self._connection.execute("VACUUM INTO ?", (str(scratch),))
        with closing(sqlite3.connect(scratch)) as copy:
            self.replace_contents(copy)

    def empty_wal(self) -> bool:
        """Move SQLite's write-ahead log into the database. Return False if a reader prevents that."""
        self._truncate_wal()
        return not self._has_deleted

    def close(self) -> None:
        self._connection.close()

    def _prune(self, floor: RetentionFloor, batch: HistoryBatch) -> bool:
        """Delete some of the expired rows. Return whether there were any."""
        self._find_unpruned(floor, checks_ages=batch.checks_ages)
        rows_left = PRUNE_BATCH_ROWS + len(batch.rows)
        bytes_left = PRUNE_BATCH_BYTES + batch.size_bytes
        has_pruned = False
        while self._unpruned and rows_left > 0 and bytes_left > 0:
            table, share = next(iter(self._unpruned))
            floor_seq = floor.end_seqs.get(share, 0)
            floor_age = floor.age_of(share[0])
            last_seq = 0
            with closing(self._connection.execute(_OLDEST.format(table), (*share, rows_left))) as oldest:
                for end_seq, ended_age, size_bytes in oldest:
                    if bytes_left <= 0 or (end_seq > floor_seq and ended_age > floor_age):
                        break
                    last_seq = end_seq
                    rows_left -= 1
                    bytes_left -= size_bytes
            if last_seq:
                self._connection.execute(_PRUNE.format(table), (*share, last_seq))
                has_pruned = True
            if rows_left > 0 and bytes_left > 0:
                del self._unpruned[table, share]
        return has_pruned

    def _find_unpruned(self, floor: RetentionFloor, *, checks_ages: bool) -> None:
        if floor.end_seqs is not self._floors:
            raised = [share for share, end_seq in floor.end_seqs.items() if end_seq != self._floors.get(share)]
            self._unpruned.update({(table, share): None for share in raised for table in _TABLES})
            self._floors = floor.end_seqs
        for table, is_failure in product(_TABLES, (False, True)) if checks_ages else ():
            sql = _SHARES_WITH_EXPIRED_ROWS.format(table)
            namespaces = self._connection.execute(sql, (is_failure, floor.age_of(is_failure))).fetchall()
            self._unpruned.update({(table, (is_failure, namespace)): None for (namespace,) in namespaces})

    def _vacuum(self) -> bool:
        """Return some of the excess free pages to the file system. Return whether the database has shrunk."""
        free, total = self._page_counts()
        if free <= max(SPARE_PAGES, total // SPARE_DIVISOR):
            return False
        # `execute` would run only the first step of this statement, which frees one page.
        self._connection.executescript(f"PRAGMA incremental_vacuum({VACUUM_PAGES})")
        return self._page_counts()[1] < total

    def _page_counts(self) -> tuple[int, int]:
        [(free, total)] = self._connection.execute("SELECT * FROM pragma_freelist_count, pragma_page_count").fetchall()
        return int(free), int(total)

    def _truncate_wal(self) -> None:
        """Empty SQLite's write-ahead log, unless a reader is using it."""
        self._connection.execute("PRAGMA busy_timeout = 0")
        [(is_busy, _, _)] = self._connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
        self._connection.execute(f"PRAGMA busy_timeout = {BUSY_TIMEOUT_S * 1000}")
        self._has_deleted = bool(is_busy)

    def _insert(self, statements: Mapping[int, str], rows: Sequence[tuple[int | str | bytes, ...]]) -> None:
        offset = 0
        for count in _ROWS_PER_CALL:
            while len(part := rows[offset : offset + count]) == count:
                self._connection.execute(statements[count], [cell for row in part for cell in row])
                offset += count

    def _write(self, batch: HistoryBatch) -> None:
        tasks = [row for row in batch.rows if isinstance(row, Task)]
        records = [row for row in batch.rows if isinstance(row, ArchivedRecord)]
        self._insert(_STATEMENTS, [_to_columns(task) for task in tasks])
        self._insert(_RECORD_STATEMENTS, [_record_to_columns(record) for record in records])
        if labels := [(*label, row.seq) for row in tasks if row.labels for label in row.labels.items()]:
            self._connection.executemany(_LABEL, labels)
        for row in batch.rows if self._floors else ():
            # A row can arrive after the floor of its share has passed it.
            if row.end_seq <= self._floors.get(share := (row.is_failure, row.namespace), 0):
                self._unpruned.update({(table, share): None for table in _TABLES})
        for table in _TABLES if batch.purge else ():
            self._connection.executemany(_PURGE.format(table), batch.purge)
        if batch.spans:
            self.spans.add(batch.spans)
            self._connection.execute("DELETE FROM span")
            self._connection.executemany("INSERT INTO span (first, last) VALUES (?, ?)", self.spans.ranges)
        if batch.readable_index:
            self._connection.execute(_PROGRESS, (batch.readable_index,))


def _to_columns(row: Task) -> tuple[int | str | bytes, ...]:
    """Return the values of a row, in the order of the columns in `_INSERT`."""
    record = pack(row)
    options = row.options
    lineage = row.lineage
    return (
        row.end_seq,
        row.id,
        row.seq,
        row.namespace,
        row.queue,
        row.handler,
        str(row.state),
        row.key,
        "" if options is None else options.unique_key,
        row.ended_stamp >> 16,
        row.ended_age,
        row.submitted_stamp >> 16,
        "" if options is None else options.schedule,
        "" if lineage is None else lineage.parent,
        "" if lineage is None else lineage.root,
        "" if row.error is None else row.error.type,
        row.reason,
        "" if row.runtime is None else row.runtime.workflow_role,
        failure_group_of(row),
        int(was_retried(row)),
        1 if row.labels else 0,
        int(row.is_failure),
        checksum_of(record),
        record,
    )


def _record_to_columns(row: ArchivedRecord) -> tuple[int | str | bytes, ...]:
    record = pack(row)
    is_failure = int(row.is_failure)
    return row.end_seq, row.ended_age, row.namespace, is_failure, row.task, row.name, checksum_of(record), record
