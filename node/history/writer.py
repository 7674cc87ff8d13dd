"""Write batches of finished tasks to the history database.

Each statement inserts up to hundreds of rows, because every SQLite call releases the GIL and must reacquire it from a
busy event loop.

Invariants:
- Rows are committed in the same transaction as the record of which sequence numbers and Raft log index they cover.
- If a task finished twice, for example after a manual retry, the row of the later completion (higher `end_seq`) is
  kept, whichever arrives first.
- Every statement names its columns, because a newer release may have added others.
"""

import sqlite3

import msgspec

from quorate.consensus.protocol.levels import pack
from quorate.node.history.buffer import Spans
from quorate.node.history.database import BUSY_TIMEOUT_S, checksum_of
from quorate.scheduling.model.failures import failure_group_of, was_retried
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
_COLUMNS = 23
_ROW = f"({', '.join('?' * _COLUMNS)})"
_INSERT = """
INSERT INTO ended (
    end_seq, id, seq, namespace, queue, handler, state, key, unique_key, ended_ms, ended_age, submitted_ms, schedule,
    parent, root, error, reason, workflow_role, failure_group, retried, labelled, checksum, record
) VALUES {}
ON CONFLICT (end_seq) DO NOTHING
ON CONFLICT (id) DO UPDATE SET
    end_seq = excluded.end_seq, seq = excluded.seq, namespace = excluded.namespace, queue = excluded.queue,
    handler = excluded.handler, state = excluded.state, key = excluded.key, ended_ms = excluded.ended_ms,
    ended_age = excluded.ended_age, error = excluded.error, reason = excluded.reason, checksum = excluded.checksum,
    unique_key = excluded.unique_key, workflow_role = excluded.workflow_role, record = excluded.record,
    failure_group = excluded.failure_group, retried = excluded.retried
WHERE excluded.end_seq > ended.end_seq
"""
_STATEMENTS = {count: _INSERT.format(", ".join([_ROW] * count)) for count in _ROWS_PER_CALL}
_SPANS = "SELECT first, last FROM span"
_PROGRESS = "INSERT OR REPLACE INTO progress (name, value) VALUES ('readable_index', ?)"
_LABEL = "INSERT OR IGNORE INTO label (name, value, seq) VALUES (?, ?, ?)"
_PURGE = "DELETE FROM ended WHERE end_seq BETWEEN ? AND ?"
_HAS_EXPIRED = "SELECT end_seq <= ? OR ended_age <= ? FROM ended ORDER BY end_seq LIMIT 1"
_PRUNE = """
DELETE FROM ended WHERE (end_seq <= ? OR ended_age <= ?) AND end_seq IN (
    SELECT end_seq FROM (
        SELECT end_seq, sum(size) OVER (ORDER BY end_seq) - size AS preceding_bytes
        FROM (SELECT end_seq, length(record) AS size FROM ended ORDER BY end_seq LIMIT ?)
    ) WHERE preceding_bytes < ?
)
"""


class HistoryBatch(msgspec.Struct):
    """The changes to write in one transaction."""

    rows: list[Task]
    spans: list[tuple[int, int]]
    readable_index: int
    purge: list[tuple[int, int]] = []
    """Inclusive `end_seq` ranges to delete."""
    size_bytes: int = 0
    """The payload of `rows`."""
    purge_chunks: int = 0
    """Number of queued deletions that this batch carries out. The store dequeues that many after the commit."""
    prune: tuple[int, int] | None = None
    """The cutoff for expired rows, some of which the batch deletes."""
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

    def stored_index(self) -> int:
        found = self._connection.execute("SELECT value FROM progress WHERE name = 'readable_index'").fetchall()
        return int(found[0][0]) if found else 0

    def execute(self, batch: HistoryBatch) -> None:
        """Commit a batch durably. Raises sqlite3.Error on failure."""
        with self._connection:  # An error rolls the transaction back.
            self._connection.execute("BEGIN IMMEDIATE")
            # Prune first, so that the new rows reuse the freed pages.
            has_pruned = batch.prune is not None and self._prune(batch.prune, batch)
            self._write(batch)
            self._connection.execute("COMMIT")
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
            self._connection.execute("DELETE FROM ended WHERE end_seq > ?", (end_seq,))
            self._connection.execute("DELETE FROM span WHERE first > ?", (end_seq,))
            self._connection.execute("UPDATE span SET last = min(last, ?)", (end_seq,))
            self._connection.execute(_PROGRESS, (readable_index,))
            self._connection.execute("COMMIT")
        self.spans = Spans(self._connection.execute(_SPANS))

    def replace_contents(self, source: sqlite3.Connection) -> None:
        """Overwrite the database with another one in one transaction. Open readers then see the new contents."""
        source.backup(self._connection)
        self.spans = Spans(self._connection.execute(_SPANS))
        self._truncate_wal()

    def close(self) -> None:
        self._connection.close()

    def _prune(self, floor: tuple[int, int], batch: HistoryBatch) -> bool:
        """Delete some of the oldest expired rows. Return whether there were any."""
        if self._connection.execute(_HAS_EXPIRED, floor).fetchall() != [(1,)]:
            return False
        limits = PRUNE_BATCH_ROWS + len(batch.rows), PRUNE_BATCH_BYTES + batch.size_bytes
        self._connection.execute(_PRUNE, (*floor, *limits))
        return True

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

    def _write(self, batch: HistoryBatch) -> None:
        offset = 0
        for count in _ROWS_PER_CALL:
            while len(rows := batch.rows[offset : offset + count]) == count:
                self._connection.execute(_STATEMENTS[count], [cell for row in rows for cell in _to_columns(row)])
                offset += count
        if labels := [(*label, row.seq) for row in batch.rows if row.labels for label in row.labels.items()]:
            self._connection.executemany(_LABEL, labels)
        if batch.purge:
            self._connection.executemany(_PURGE, batch.purge)
        if batch.spans:
            self.spans.add(batch.spans)
            self._connection.execute("DELETE FROM span")
            self._connection.executemany("INSERT INTO span (first, last) VALUES (?, ?)", self.spans.ranges)
        if batch.readable_index:
            self._connection.execute(_PROGRESS, (batch.readable_index,))


def _to_columns(row: Task) -> tuple[int | str | bytes, ...]:
    """Return the values of a row, in the order of the columns in `_INSERT`."""
    record = pack(row)
    options, lineage = row.options, row.lineage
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
        checksum_of(record),
        record,
    )
