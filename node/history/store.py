"""Ended tasks on this peer.

Law: a row is readable from the moment it is appended, and `readable_index` and `last_end` never promise what a crash
could take back or what is not here. One writer thread changes the file; reading never waits for it.
"""

import asyncio
import contextlib
import queue
import sqlite3
import threading
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar

import msgspec

from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.node.history.buffer import WriteBuffer
from quorate.node.history.database import FILE_NAME, HistoryError, corruption_error, open_for_writing, translate_error
from quorate.node.history.reader import HistoryReader
from quorate.node.history.spans import Spans, chunk_spans, merge_spans
from quorate.node.history.writer import PRUNE_BATCH_ROWS, HistoryBatch, HistoryWriter
from quorate.scheduling.model.task import Task, TaskId

BATCH_ROWS = 2_000
BATCH_WAIT_S = 0.1
MAX_BACKLOG_ROWS = 500_000
"""A peer stops applying long before (its own limit on `backlog()`); beyond this the disk has stopped."""
PRUNE_PAUSE_S = 0.02
"""Between two slices of pruning, so that it never takes more than a part of the disk."""

PURGE_BATCH_ROWS = 500
"""Ends that one transaction removes: the writer is never away for long."""

T = TypeVar("T")

RetentionFloor = tuple[int, int]
"""What ended up to this (end_seq, wall ms) is no longer told. It comes from the replicated state: the same on every
peer."""


class _PendingChange(msgspec.Struct):
    """Rows and the span they make whole, or ends to be forgotten."""

    rows: Sequence[Task] = ()
    span: tuple[int, int] | None = None
    purge: Sequence[tuple[int, int]] = ()
    readable_index: int = 0


class SqliteHistory:
    """`ports.History` in `folder`, and what HTTP needs beside it. All calls on the loop thread, except `list_ended`.

    `on_failed(error)` is called once, on the loop, when the file cannot be written or turns out to be damaged;
    nothing is written afterwards.
    """

    def __init__(
        self, folder: Path, loop: asyncio.AbstractEventLoop, on_failed: Callable[[HistoryError], None]
    ) -> None:
        """Raises HistoryError."""
        self._path = folder / FILE_NAME
        self._loop = loop
        self._on_failed = on_failed
        self._failure: HistoryError | None = None
        self._buffer = WriteBuffer()
        self._pending: deque[_PendingChange] = deque()
        self._pending_rows = 0
        self._pending_purges: deque[Spans] = deque()
        """Ends that are forgotten and still in the file, as they were told."""
        self._in_flight: HistoryBatch | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._floor: RetentionFloor | None = None
        self._replay_checked = False
        self._closed = False
        self._work: queue.SimpleQueue[HistoryBatch | None] = queue.SimpleQueue()
        try:
            self._writer = HistoryWriter(open_for_writing(self._path))
            self._spans = Spans(self._writer.stored_spans())
            self._readable_index = self._writer.stored_index()
        except sqlite3.Error as error:
            raise translate_error(self._path, error) from error
        self._loop_reader = HistoryReader(self._path)
        self._integrity_reader = HistoryReader(self._path)
        self._idle_readers: queue.SimpleQueue[HistoryReader] = queue.SimpleQueue()
        self._threads = [
            threading.Thread(target=self._run_writer, name="quorate-history", daemon=True),
            threading.Thread(target=self._run_integrity_check, name="quorate-history-check", daemon=True),
        ]
        for thread in self._threads:
            thread.start()

    # --- ports.History ------------------------------------------------------------------------------------------------

    def append(self, index: int, rows: Sequence[Task]) -> None:  # noqa: ARG002 - progress comes with `advance`
        """Rows that ended at log index `index`. What is here already (a replay after a restart) is skipped.

        Raises HistoryError if such a replay shows that the file belongs to another cluster's log.
        """
        new = [row for row in rows if row.end_seq not in self._spans]
        if len(new) < len(rows) and not self._replay_checked:
            self._check_replay(rows[0])
        if new:
            self._enqueue(_PendingChange(new, (new[0].end_seq, new[-1].end_seq)))

    def advance(self, index: int) -> None:
        if self._pending:
            self._pending[-1].readable_index = index
        elif self._in_flight is not None:
            self._in_flight.readable_index = max(self._in_flight.readable_index, index)
        elif self._failure is None:
            self._readable_index = max(self._readable_index, index)

    def readable_index(self) -> int:
        return self._readable_index

    def backlog(self) -> int:
        return len(self._buffer)

    def find(self, task: TaskId) -> Task | None:
        with self._report_errors():
            return self._unless_purged(self._buffer.find(task) or self._loop_reader.find(task))

    def find_key(self, namespace: str, key: str) -> Task | None:
        recent = self._unless_purged(self._buffer.find_key(namespace, key))
        with self._report_errors():
            durable = self._unless_purged(self._loop_reader.find_key(namespace, key))
        if recent is None or durable is None:
            return recent or durable
        return recent if (recent.seq, recent.end_seq) >= (durable.seq, durable.end_seq) else durable

    def rows_between(self, after_end: int, upto_end: int, limit_bytes: int) -> list[Task]:
        with self._report_errors():
            durable, looked_to = self._loop_reader.between(after_end, upto_end, limit_bytes)
        rows = {row.end_seq: row for row in self._buffer.rows() if after_end < row.end_seq <= looked_to}
        rows.update((row.end_seq, row) for row in durable)
        return [rows[end] for end in sorted(rows) if self._unless_purged(rows[end])]

    def last_end(self) -> int:
        return self._spans.complete_to()

    def fill(self, rows: Sequence[Task]) -> None:
        """The rows that follow `last_end()`, lowest first: what is missing between them is nowhere (pruned, or ended
        again later)."""
        if rows:
            self._enqueue(_PendingChange(rows, (self.last_end() + 1, max(self.last_end() + 1, rows[-1].end_seq))))

    def purge(self, spans: Sequence[tuple[int, int]]) -> None:
        """Found no more from now on; gone from the file soon, and counted as here."""
        self._spans.add_all(spans)
        for part in chunk_spans(spans, PURGE_BATCH_ROWS):
            self._pending_purges.append(Spans(part))
            self._pending.append(_PendingChange(purge=part))
            self._pending_rows += len(part)
        self._buffer.purge(spans)
        self._schedule_write(BATCH_WAIT_S)

    def _unless_purged(self, row: Task | None) -> Task | None:
        """None: it is forgotten."""
        if row is None or not self._pending_purges:
            return row
        return None if any(row.end_seq in going for going in self._pending_purges) else row

    # --- lists and retention ------------------------------------------------------------------------------------------

    def list_ended(self, wanted: TaskFilter, window: SeqRange, limit: int, floor: RetentionFloor) -> list[Task]:
        """Ended tasks, in the order of the window. May take long: to be called in a thread. Raises HistoryError."""
        # First what is on its way, then the file. So a row that comes to the file meanwhile is seen at least once, and
        # one that was forgotten before is not seen: it is among `gone` until no later look at the file can find it.
        gone = merge_spans(list(self._pending_purges))
        recent = [row for row in self._buffer.rows() if _matches(row, wanted, window, floor)]
        durable: list[Task] = []
        with self._report_errors(), self._borrow_reader() as reading:
            rest = window
            while len(durable) < limit:
                page = reading.query(wanted, rest, limit, floor)
                durable += [row for row in page if row.end_seq not in gone]
                if len(page) < limit:
                    break
                rest = rest.after(page[-1].seq)
        last = {row.id: row for row in sorted([*durable, *recent], key=lambda row: row.end_seq)}
        return sorted(last.values(), key=lambda row: row.seq, reverse=window.order == "newest")[:limit]

    def prune(self, floor: RetentionFloor) -> None:
        """Forget what ended up to `floor`, in small slices behind everything else."""
        self._floor = floor
        self._schedule_write(PRUNE_PAUSE_S)

    def close(self) -> None:
        """Write what waits, stop the threads, close the file. Blocks until then; again is harmless."""
        if self._closed:
            return
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
        while self._pending:
            self._work.put(self._take_batch())
        self._work.put(None)
        writer, checker = self._threads
        writer.join()
        while checker.is_alive():
            self._integrity_reader.interrupt()  # again, if it had not yet begun to look
            checker.join(0.05)
        while not self._idle_readers.empty():
            self._idle_readers.get().close()
        for connection in (self._loop_reader, self._integrity_reader, self._writer):
            connection.close()

    # --- handing rows to the writer, on the loop ----------------------------------------------------------------------

    def _enqueue(self, piece: _PendingChange) -> None:
        if len(self._buffer) + len(piece.rows) > MAX_BACKLOG_ROWS:
            self._fail(
                HistoryError(f"{self._path}: {len(self._buffer)} rows wait to be written: the disk does not keep up")
            )
        if self._failure is not None:
            return
        if piece.span is not None:
            self._spans.add(*piece.span)
        self._buffer.add(piece.rows)
        self._pending.append(piece)
        self._pending_rows += len(piece.rows)
        self._schedule_write(BATCH_WAIT_S)

    def _schedule_write(self, wait_s: float) -> None:
        if self._in_flight is not None or self._failure is not None or self._closed:
            return
        if self._pending_rows >= BATCH_ROWS:
            self._submit_batch()
        elif self._timer is None:
            self._timer = self._loop.call_later(wait_s, self._submit_batch)

    def _submit_batch(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._pending:
            self._in_flight = self._take_batch()
        elif self._floor is not None:
            self._in_flight = HistoryBatch([], [], 0, prune=self._floor)
        else:
            return
        self._work.put(self._in_flight)

    def _take_batch(self) -> HistoryBatch:
        batch = HistoryBatch([], [], 0)
        while self._pending and len(batch.rows) + len(batch.purge) < BATCH_ROWS:
            piece = self._pending.popleft()
            batch.rows.extend(piece.rows)
            batch.purge.extend(piece.purge)
            batch.spans.extend(piece.purge if piece.span is None else [piece.span])
            batch.purge_chunks += piece.span is None
            batch.readable_index = max(batch.readable_index, piece.readable_index)
        self._pending_rows -= len(batch.rows) + len(batch.purge)
        return batch

    def _on_written(self, batch: HistoryBatch) -> None:
        self._in_flight = None
        self._buffer.remove(batch.rows)
        for _ in range(batch.purge_chunks):
            self._pending_purges.popleft()
        self._readable_index = max(self._readable_index, batch.readable_index)
        if batch.prune is not None and batch.pruned < PRUNE_BATCH_ROWS and batch.prune == self._floor:
            self._floor = None
        if self._pending:
            self._schedule_write(BATCH_WAIT_S)
        elif self._floor is not None:
            self._schedule_write(PRUNE_PAUSE_S)

    def _fail(self, error: HistoryError) -> None:
        if self._failure is None and not self._closed:
            self._failure = error
            self._on_failed(error)

    def _check_replay(self, row: Task) -> None:
        """Once in a life: a file left over from another cluster would hide the new tasks behind the old ones'
        numbers."""
        self._replay_checked = True
        there = self._loop_reader.id_at(row.end_seq)
        if there is not None and there != row.id:
            raise corruption_error(
                self._path, f"its row {row.end_seq} is task {there}, the log says {row.id}: it belongs to another log"
            )

    # --- the threads --------------------------------------------------------------------------------------------------

    def _run_writer(self) -> None:
        while (batch := self._work.get()) is not None:
            try:
                self._writer.execute(batch)
            except sqlite3.Error as error:
                self._call_on_loop(self._fail, translate_error(self._path, error))
                return
            except Exception as error:  # noqa: BLE001 - a writer that dies silently would let the backlog grow for ever
                self._call_on_loop(self._fail, HistoryError(f"{self._path}: the writer failed: {error!r}"))
                return
            self._call_on_loop(self._on_written, batch)

    def _run_integrity_check(self) -> None:
        try:
            flaw = self._integrity_reader.check_integrity()
        except HistoryError as error:
            if not self._closed:
                self._call_on_loop(self._fail, error)
            return
        if flaw is not None:
            self._call_on_loop(self._fail, corruption_error(self._path, flaw))

    def _call_on_loop(self, callback: Callable[[T], None], value: T) -> None:
        with contextlib.suppress(RuntimeError):  # the loop is closed: nobody is left to tell
            self._loop.call_soon_threadsafe(callback, value)

    @contextmanager
    def _report_errors(self) -> Iterator[None]:
        try:
            yield
        except HistoryError as error:
            self._call_on_loop(self._fail, error)
            raise

    @contextmanager
    def _borrow_reader(self) -> Iterator[HistoryReader]:
        try:
            reading = self._idle_readers.get_nowait()
        except queue.Empty:
            reading = HistoryReader(self._path)
        try:
            yield reading
        except HistoryError:
            reading.close()
            raise
        self._idle_readers.put(reading)


def _matches(row: Task, wanted: TaskFilter, window: SeqRange, floor: RetentionFloor) -> bool:
    return (
        window.above < row.seq < window.below
        and row.end_seq > floor[0]
        and row.ended_stamp >> 16 > floor[1]
        and wanted.reason in (None, row.reason)
        and wanted.matches(row)
    )
