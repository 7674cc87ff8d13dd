"""Write batches of finished tasks to the history database.

Each statement inserts up to hundreds of rows, because every SQLite call releases the GIL and must reacquire it from a
busy event loop.

Invariants:
- Rows are committed in the same transaction as the record of which sequence numbers and Raft log index they cover.
- If a task finished twice, for example after a manual retry, the row of the later completion (higher `end_seq`) is
  kept, whichever arrives first.
"""

import sqlite3
import zlib
from collections.abc import Sequence

import msgspec

from quorate.node.history.spans import Spans
from quorate.scheduling.model.task import Task

PRUNE_BATCH_ROWS = 500

_COLUMNS = 17
_ROWS_PER_CALL = (512, 64, 8, 1)
_ROW = f"({', '.join('?' * _COLUMNS)})"
_INSERT = """
INSERT INTO ended (
    end_seq, id, seq, namespace, queue, handler, state, key, ended_ms, submitted_ms, "group", schedule, error, reason,
    labelled, crc, record
) VALUES """
_NEWER_WINS = """
ON CONFLICT (end_seq) DO NOTHING
ON CONFLICT (id) DO UPDATE SET
    end_seq = excluded.end_seq, seq = excluded.seq, namespace = excluded.namespace, queue = excluded.queue,
    handler = excluded.handler, state = excluded.state, key = excluded.key, ended_ms = excluded.ended_ms,
    error = excluded.error, reason = excluded.reason, crc = excluded.crc, record = excluded.record
WHERE excluded.end_seq > ended.end_seq
"""
_STATEMENTS = {count: _INSERT + ", ".join([_ROW] * count) + _NEWER_WINS for count in _ROWS_PER_CALL}
_LABEL = "INSERT OR IGNORE INTO label (name, value, seq) VALUES (?, ?, ?)"
_PURGE = "DELETE FROM ended WHERE end_seq BETWEEN ? AND ?"
_PRUNE = """
DELETE FROM ended
WHERE end_seq IN (SELECT end_seq FROM ended ORDER BY end_seq LIMIT ?) AND (end_seq <= ? OR ended_ms <= ?)
"""
_encode = msgspec.msgpack.Encoder().encode

ColumnValue = int | str | bytes


class HistoryBatch(msgspec.Struct):
    """The changes to write in one transaction. If `prune` is set, the batch only deletes rows that have expired."""

    rows: list[Task]
    spans: list[tuple[int, int]]
    readable_index: int
    purge: list[tuple[int, int]] = []
    """Inclusive `end_seq` ranges to delete."""
    purge_chunks: int = 0
    """Number of queued deletions that this batch carries out. The store dequeues that many after the commit."""
    prune: tuple[int, int] | None = None
    pruned: int = 0
    """Number of rows pruned, set by the writer."""


class HistoryWriter:
    """The write connection. After startup, only the writer thread uses it."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection = connection
        self._spans = Spans(self.stored_spans())

    def stored_spans(self) -> list[tuple[int, int]]:
        return [(int(first), int(last)) for first, last in self._connection.execute("SELECT first, last FROM span")]

    def stored_index(self) -> int:
        found = self._connection.execute("SELECT value FROM progress WHERE name = 'readable_index'").fetchall()
        return int(found[0][0]) if found else 0

    def execute(self, batch: HistoryBatch) -> None:
        """Commit a batch durably. Raises sqlite3.Error on failure."""
        self._connection.execute("BEGIN IMMEDIATE")
        if batch.prune is not None:
            batch.pruned = self._connection.execute(_PRUNE, (PRUNE_BATCH_ROWS, *batch.prune)).rowcount
        else:
            self._write(batch)
        self._connection.execute("COMMIT")

    def close(self) -> None:
        self._connection.close()

    def _write(self, batch: HistoryBatch) -> None:
        self._insert([cell for row in batch.rows for cell in _to_columns(row)])
        labels = [(*label, row.seq) for row in batch.rows if row.labels for label in row.labels.items()]
        if labels:
            self._connection.executemany(_LABEL, labels)
        if batch.purge:
            self._connection.executemany(_PURGE, batch.purge)
        if batch.spans:
            self._spans.add_all(batch.spans)
            self._connection.execute("DELETE FROM span")
            self._connection.executemany("INSERT INTO span VALUES (?, ?)", self._spans.as_list())
        if batch.readable_index:
            self._connection.execute(
                "INSERT OR REPLACE INTO progress VALUES ('readable_index', ?)", (batch.readable_index,)
            )

    def _insert(self, cells: Sequence[ColumnValue]) -> None:
        offset = 0
        for count in _ROWS_PER_CALL:
            while offset + count * _COLUMNS <= len(cells):
                self._connection.execute(_STATEMENTS[count], cells[offset : offset + count * _COLUMNS])
                offset += count * _COLUMNS


def _to_columns(row: Task) -> tuple[ColumnValue, ...]:
    record = _encode(row)
    options = row.options
    return (
        row.end_seq,
        row.id,
        row.seq,
        row.namespace,
        row.queue,
        row.handler,
        row.state.value,
        row.key,
        row.ended_stamp >> 16,
        row.submitted_stamp >> 16,
        "" if options is None else options.group,
        "" if options is None else options.schedule,
        "" if row.error is None else row.error.type,
        row.reason,
        1 if row.labels else 0,
        zlib.crc32(record),
        record,
    )
