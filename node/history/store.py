"""Stores finished tasks and archived records in SQLite, and repairs the database. This implements `ports.History`.

A damaged database is rebuilt from the task records in it. `REINDEX` is not enough: it can fail on a malformed page, and
it would copy a damaged column into the indexes. Each record has a checksum and determines all the other columns, so the
records are written into a new database instead.

Invariants:
- A row is readable as soon as it is appended, even before it is on disk.
- All tasks that finished up to the Raft log index `readable_index()` are on disk.
- No row is missing up to the completion sequence number `last_end()`, apart from rows that were deleted on purpose.
- Transactions and query results are bounded in bytes as well as in rows.
- A single writer thread modifies the database, and readers never wait for it.
- Damage makes the history unavailable until the writer thread has rebuilt it. Lookups detect changed index entries, a
  count at startup detects missing ones, and a background check finds everything else.
- The damaged database is replaced in one transaction, so a crash leaves either it or the rebuilt one.
- If any record may be lost, a copy of the damaged database is kept. The rebuilt one has the salvaged records, but
  claims to have none, so that the peer fetches all of them again.
"""

import asyncio
import contextlib
import queue
import sqlite3
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import closing, contextmanager
from functools import partial
from heapq import merge
from itertools import islice, takewhile
from operator import attrgetter
from pathlib import Path
from typing import TypeVar

import structlog

from quorate.consensus.fsm import SeqRange, TaskFilter, payload_bytes
from quorate.node.history.buffer import Spans, WriteBuffer, chunk_spans
from quorate.node.history.database import (
    FILE_NAME,
    CorruptHistoryError,
    HistoryError,
    corruption_error,
    disk_bytes,
    excess_wal_bytes,
    open_for_writing,
    translate_errors,
)
from quorate.node.history.failures import FailureQuery, FailureSummary, summarize
from quorate.node.history.reader import (
    LIST_BYTES,
    MAX_END_SEQ,
    CountQuery,
    EndedCount,
    HistoryReader,
    Row,
    is_full_page,
    take_bytes,
)
from quorate.node.history.view import SqliteHistoryView, merge_page
from quorate.node.history.writer import HistoryBatch, HistoryWriter
from quorate.scheduling.model.failures import failure_group_of
from quorate.scheduling.model.history import ArchivedRecord, HistoryPage, HistoryRow, RetentionFloor
from quorate.scheduling.model.task import Task, TaskId, UniqueKey

BATCH_ROWS = 2_000
BATCH_BYTES = 2 * 1024 * 1024
LIST_READERS = 2
"""The number of listings that can run at once. They compete with the event loop for the interpreter lock."""
BATCH_WAIT_S = 0.5
"""How long rows wait to share a transaction. They are already durable in the Raft log, and readable from memory."""
MAX_BACKLOG_ROWS = 500_000
"""Having this many unwritten rows is treated as a disk failure. The peer applies backpressure much earlier."""
PRUNE_PAUSE_S = 0.02
"""Pause between pruning transactions, which limits their share of disk bandwidth."""

PURGE_BATCH_ROWS = 500
"""Purges are split into chunks of this many rows."""

FULL_CHECK_WAIT_S = 0.5
"""How long after startup requests wait for the full check. That of a large history continues in the background."""
COUNT_WAIT_S = 2.0
"""How long after startup requests wait for the count of the index entries, and listings for the full check."""
CHECK_INTERVAL_S = 24 * 3600.0

T = TypeVar("T")
_end_seq_of = attrgetter("end_seq")
log = structlog.get_logger("quorate.history")


class SqliteHistory:
    """Stores finished tasks. Call all methods except `list_ended` on the event-loop thread.

    If a write fails or damage cannot be repaired, `on_failed` is called once on the event loop and writing stops.
    """

    def __init__(
        self,
        directory: Path,
        loop: asyncio.AbstractEventLoop,
        on_failed: Callable[[HistoryError], None],
        *,
        has_other_copies: bool = False,
    ) -> None:
        """Open the database and start the writer and integrity-check threads. Raises HistoryError.

        A repair may leave damaged rows out only if other peers should have them, as `has_other_copies` says.
        """
        self._path = directory / FILE_NAME
        self._loop = loop
        self._on_failed = on_failed
        self._failure: HistoryError | None = None
        self._buffer = WriteBuffer()
        self._pending: deque[HistoryBatch] = deque()
        """The batches that wait for the writer. Only the last one can have room for more changes."""
        self._backlog_bytes = 0
        self._pending_purges: deque[Spans] = deque()
        """Sequence number ranges of purged tasks that still have to be deleted from the database, oldest first."""
        self._in_flight: HistoryBatch | None = None
        self._is_awaited = False
        self.on_awaited_write: Callable[[], None] = lambda: None
        """Called when the next write after `expedite` has completed."""
        self._timer: asyncio.TimerHandle | None = None
        self._floor: RetentionFloor | None = None
        self._is_prune_due = False
        self._are_ages_unchecked = False
        self._replay_checked = False
        self._closed = False
        self._has_other_copies = has_other_copies
        self.on_repaired: Callable[[], None] = lambda: None
        """Called on the event loop after a repair, which may have lowered `last_end()`."""
        self._damage: CorruptHistoryError | None = None
        """The error that caused the repair in progress."""
        self._is_counted = False
        self._verified = threading.Event()
        """Set once the whole database has been checked or rebuilt."""
        self._closing = threading.Event()
        self._opened_at = time.monotonic()
        self._work: queue.SimpleQueue[HistoryBatch | CorruptHistoryError | Callable[[], object] | None] = (
            queue.SimpleQueue()
        )
        self._scratch = directory / f"{FILE_NAME}.rebuilt"
        self._scratch_copy = directory / f"{self._scratch.name}.copy"
        self._remove_scratch_files()
        with translate_errors(self._path):
            self._writer = HistoryWriter(open_for_writing(self._path))
            self._readable_index = self._writer.stored_index()
        self._spans = Spans(self._writer.spans.ranges)
        self._loop_reader = HistoryReader(self._path)
        self._integrity_reader = HistoryReader(self._path)
        self._idle_readers: queue.SimpleQueue[HistoryReader] = queue.SimpleQueue()
        # These are opened now, because the process may have no file descriptors left when it needs them.
        for _ in range(LIST_READERS):
            self._idle_readers.put(HistoryReader(self._path))
        self._threads = [
            threading.Thread(target=self._run_writer, name="quorate-history", daemon=True),
            threading.Thread(target=self._run_integrity_check, name="quorate-history-check", daemon=True),
        ]
        for thread in self._threads:
            thread.start()

    # --- ports.History ---

    def append(self, index: int, rows: Sequence[HistoryRow]) -> None:  # noqa: ARG002 - `advance` records the index
        """Add the tasks that finished at log index `index`, skipping rows that a log replay repeats.

        Raises:
            HistoryError: The replay shows that the database belongs to another cluster's log.
        """
        last_end = self._spans.ranges[-1][1] if self._spans.ranges else 0
        new = [row for row in rows if row.end_seq > last_end or row.end_seq not in self._spans]
        if len(new) < len(rows) and not self._replay_checked and isinstance(rows[-1], Task):
            self._check_replay(rows[-1])
        if new:
            self._enqueue_rows(new, new[0].end_seq, new[-1].end_seq)

    def advance(self, index: int) -> None:
        if self._pending:
            self._pending[-1].readable_index = index
        elif self._in_flight is not None:
            self._in_flight.readable_index = max(self._in_flight.readable_index, index)
        elif self._failure is None:
            self._readable_index = max(self._readable_index, index)

    def readable_index(self) -> int:
        return self._readable_index

    def expedite(self) -> None:
        self._is_awaited = True
        if self._pending:
            self._schedule_write(0)

    def backlog(self) -> int:
        return len(self._buffer)

    def backlog_bytes(self) -> int:
        return self._backlog_bytes

    def prune(self, floor: RetentionFloor) -> None:
        """Delete some of the rows that a lack of capacity has expired with each of the following writes."""
        self._floor = floor

    def unavailable_reason(self) -> str:
        if self._damage is not None:
            return f"the task history is corrupt ({self._damage.detail}) and is being repaired"
        wait_s = FULL_CHECK_WAIT_S if self._is_counted else COUNT_WAIT_S
        if self._verified.is_set() or time.monotonic() >= self._opened_at + wait_s:
            return ""
        return "the task history is being checked"

    def find(self, task: TaskId) -> Task | None:
        return self._unless_purged(self._buffer.by_id.get(task) or self._look_up(partial(self._loop_reader.find, task)))

    def find_key(self, namespace: str, key: str) -> Task | None:
        buffered = self._unless_purged(self._buffer.by_key.get((namespace, key)))
        durable = self._unless_purged(self._look_up(partial(self._loop_reader.find_key, namespace, key)))
        if buffered is None or durable is None:
            return buffered or durable
        return buffered if (buffered.seq, buffered.end_seq) >= (durable.seq, durable.end_seq) else durable

    def find_unique_key(self, key: UniqueKey) -> Task | None:
        durable = self._look_up(partial(self._loop_reader.find_unique_key, key, MAX_END_SEQ))
        while durable is not None and self._unless_purged(durable) is None:
            durable = self._look_up(partial(self._loop_reader.find_unique_key, key, durable.end_seq))
        rows = [durable, *map(self._unless_purged, self._buffer.by_unique_key.get(key, {}).values())]
        return max(filter(None, rows), key=lambda row: row.end_seq, default=None)

    def find_record(self, name: str) -> ArchivedRecord | None:
        buffered = self._unless_purged(self._buffer.by_name.get(name))
        durable = self._unless_purged(self._look_up(partial(self._loop_reader.find_record, name)))
        return max(filter(None, (buffered, durable)), key=lambda row: row.end_seq, default=None)

    def find_record_at(self, end_seq: int) -> ArchivedRecord | None:
        if isinstance(buffered := self._buffer.get(end_seq), ArchivedRecord):
            return buffered
        with self._report_errors():
            return self._unless_purged(self._loop_reader.find_record_at(end_seq))

    def records_of(self, task: TaskId, after_end: int, limit: int) -> list[ArchivedRecord]:
        buffered = [row for row in self._buffer.records() if row.task == task and row.name and row.end_seq > after_end]
        with self._report_errors(), closing(self._loop_reader.records_of(task, after_end)) as durable:
            rows = merge(sorted(buffered, key=_end_seq_of), durable, key=_end_seq_of)
            return take_bytes(islice(filter(self._unless_purged, rows), limit), LIST_BYTES)

    def used_names(self, names: Sequence[str]) -> set[str]:
        query = partial(self._loop_reader.used_names, names, verify=not self._verified.is_set())
        return {name for name in names if name in self._buffer.by_name} | self._look_up(query)

    def used_keys(self, namespace: str, keys: Sequence[str]) -> set[str]:
        query = partial(self._loop_reader.used_keys, namespace, keys, verify=not self._verified.is_set())
        return {key for key in keys if (namespace, key) in self._buffer.by_key} | self._look_up(query)

    def _look_up(self, query: Callable[..., T]) -> T:
        """Run a lookup, and repeat it without the index if that is damaged, because its caller cannot wait."""
        try:  # Every submission has two lookups, for which context managers would cost as much as the queries.
            found = query()
            # A repair that ends between a search and its check hides the damage. It can do so only once.
            return found if found or self._damage is None else query()
        except HistoryError as error:
            self._report(error)
            if not isinstance(error, CorruptHistoryError):
                raise
        with self._report_errors():
            return query(scan=True)

    def read_page(self, after_end: int, upto_end: int, limit_bytes: int) -> HistoryPage:
        with self._report_errors():
            stored = self._loop_reader.read_page(after_end, upto_end, limit_bytes)
        return merge_page(stored, self._buffer.list_in_order(), self._list_purged(), limit_bytes)

    def open_view(self) -> SqliteHistoryView:
        buffered = self._buffer.list_in_order()
        return SqliteHistoryView(self._path, buffered, self._list_purged(), self._report, self._release_wal)

    def _release_wal(self) -> None:
        """Free the space that a view has held. SQLite would do so only after further writes."""
        if excess_wal_bytes(self._path):
            self._work.put(self._writer.empty_wal)

    def last_end(self) -> int:
        return self._spans.complete_to()

    def discard_after(self, end_seq: int, index: int, replayed_after: int) -> None:
        self._readable_index = min(self._readable_index, index)
        with translate_errors(self._path):  # The writer thread has not been given a batch yet.
            if any(max(first, end_seq + 1) <= min(last, replayed_after) for first, last in self._spans.ranges):
                self._writer.keep_copy(self._path, self._scratch_copy)
            self._writer.discard_after(end_seq, self._readable_index)
        self._spans = Spans(self._writer.spans.ranges)

    def fill(self, page: HistoryPage) -> None:
        """Store rows that this peer missed. The other numbers in the page's range belong to deleted rows."""
        if page.after_end < page.upto_end:
            self._enqueue_rows(page.rows, page.after_end + 1, page.upto_end)

    def purge(self, spans: Sequence[tuple[int, int]]) -> None:
        """Hide the tasks in these sequence number ranges from readers now, and delete them in the background.

        Any of them that this peer is missing will no longer be fetched from other peers.
        """
        self._spans.add(spans)
        for part in chunk_spans(spans, PURGE_BATCH_ROWS):
            self._pending_purges.append(Spans(part))
            batch = self._open_batch()
            batch.purge += part
            batch.spans += part
            batch.purge_chunks += 1
        self._buffer.purge(spans)
        self._schedule_write(BATCH_WAIT_S)

    def _list_purged(self) -> Spans:
        """Return the numbers of the rows whose deletion is pending. Any thread may call this."""
        return Spans(span for spans in list(self._pending_purges) for span in spans.ranges)

    def _unless_purged(self, row: Row | None) -> Row | None:
        if row is None or not self._pending_purges:
            return row
        return None if any(row.end_seq in spans for spans in self._pending_purges) else row

    # --- Listing and retention ---

    def list_ended(self, task_filter: TaskFilter, window: SeqRange, limit: int, floor: RetentionFloor) -> list[Task]:
        """List the finished tasks that match a filter, in the sort order that `window` specifies.

        The list ends early with the task at which its payload exceeds `LIST_BYTES`. This can be slow, so call it in a
        thread. Raises HistoryError.
        """
        self._verified.wait(max(0.0, self._opened_at + COUNT_WAIT_S - time.monotonic()))
        # Read the pending state before the database. A row that commits in between is then seen at least once, and a
        # purged row is never seen, because its purge stays pending until the deletion has committed.
        purged = self._list_purged()
        buffered = [row for row in self._buffer.rows() if row_matches(row, task_filter, window, floor)]
        durable: list[Task] = []
        with self._borrow_reader() as reader:
            rest = window
            while not is_full_page(durable, limit):
                page = reader.query(task_filter, rest, limit, floor)
                durable += [row for row in page if row.end_seq not in purged]
                if not is_full_page(page, limit):
                    break
                rest = rest.after(page[-1].seq)
        last = {row.id: row for row in sorted([*durable, *buffered], key=lambda row: row.end_seq)}
        ordered = sorted(last.values(), key=lambda row: row.seq, reverse=window.order == "newest")
        return take_bytes(ordered[:limit], LIST_BYTES)

    def count_ended(self, query: CountQuery) -> EndedCount:
        """Count the finished tasks that `list_ended` would list. The query must not need records.

        Call this in a thread. Raises HistoryError.
        """
        self._verified.wait(max(0.0, self._opened_at + COUNT_WAIT_S - time.monotonic()))
        # See `list_ended` for the order of these reads. A buffered row may be in the database as well.
        excluded = self._list_purged()
        buffered = [row for row in self._buffer.rows() if row_matches(row, query.task_filter, SeqRange(), query.floor)]
        excluded.add((row.end_seq, row.end_seq) for row in buffered)
        with self._borrow_reader() as reader:
            return reader.count(query, excluded).including(buffered, query.last_end_seq)

    def summarize_failures(self, query: FailureQuery) -> FailureSummary:
        """Count and group the open failures. Call this in a thread. Raises HistoryError."""
        # See `list_ended` for the order of these reads.
        purged = self._list_purged()
        task_filter = TaskFilter(namespace=query.namespace, open_failures=True)
        buffered = {
            row.end_seq: row for row in self._buffer.rows() if row_matches(row, task_filter, SeqRange(), query.floor)
        }
        with self._borrow_reader() as reader:
            groups = reader.list_failures(query)
            if purged.ranges:
                groups = {name: {end for end in ends if end not in purged} for name, ends in groups.items()}
            for row in buffered.values():
                groups.setdefault(failure_group_of(row), set()).add(row.end_seq)
            return summarize(groups.values(), lambda end: buffered.get(end) or reader.task_at(end), query.max_groups)

    def shrink(self, floor: RetentionFloor) -> None:
        """Delete all expired rows and shrink the files, in small batches whenever no other writes are pending."""
        self._floor = floor
        self._is_prune_due = True
        self._are_ages_unchecked = True
        self._schedule_write(PRUNE_PAUSE_S)

    async def erase(self, floor: RetentionFloor) -> None:
        """Remove every trace of the purged and expired rows from the files. Other writes wait in the meantime.

        This needs free disk space of twice the size of the database. Raises OSError or sqlite3.Error if it fails.
        """
        last_purge = self._pending_purges[-1] if self._pending_purges else None
        await self._repeat_in_writer(lambda: last_purge not in list(self._pending_purges))
        await self._repeat_in_writer(partial(self._prune_once, floor))
        await self._repeat_in_writer(self._rewrite)
        await self._repeat_in_writer(self._writer.empty_wal)

    def _prune_once(self, floor: RetentionFloor) -> bool:
        batch = HistoryBatch([], [], 0, prune=floor, checks_ages=True, is_idle=True)
        self._writer.execute(batch)
        return batch.is_pruned

    def _rewrite(self) -> bool:
        try:
            self._writer.rewrite(self._scratch)
        finally:
            self._remove_scratch_files()
        return True

    async def _repeat_in_writer(self, job: Callable[[], bool]) -> None:
        """Run a job in the writer thread until it returns True. An error is raised here, and is not fatal."""

        def run(future: Future[bool]) -> None:
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(job())
                except (OSError, sqlite3.Error) as error:
                    future.set_exception(error)

        while True:
            future: Future[bool] = Future()
            self._work.put(partial(run, future))
            if await asyncio.wrap_future(future):
                return
            await asyncio.sleep(PRUNE_PAUSE_S)

    def disk_bytes(self) -> int:
        """Return the size of the database files."""
        return disk_bytes(self._path)

    def close(self) -> None:
        """Write pending changes, stop the threads and close the database. This method is idempotent."""
        if self._closed:
            return
        self._closed = True
        self._closing.set()
        if self._timer is not None:
            self._timer.cancel()
        while self._pending:
            self._work.put(self._pending.popleft())
        self._work.put(None)
        writer, checker = self._threads
        writer.join()
        while checker.is_alive():
            self._integrity_reader.interrupt()  # Repeat in case the check had not started yet.
            checker.join(0.05)
        for reader in [self._idle_readers.get() for _ in range(LIST_READERS)]:  # This waits for running listings.
            reader.close()
            self._idle_readers.put(reader)  # A later listing then fails instead of waiting forever.
        for connection in (self._loop_reader, self._integrity_reader, self._writer):
            connection.close()

    # --- Batching (event-loop thread) ---

    def _enqueue_rows(self, rows: Sequence[HistoryRow], first_end: int, last_end: int) -> None:
        """Queue the rows that cover a range of completion sequence numbers, in parts that fit in a batch."""
        if len(self._buffer) + len(rows) > MAX_BACKLOG_ROWS:
            self._fail(HistoryError(f"{self._path}: the disk is too slow; {len(self._buffer)} rows are unwritten"))
        if self._failure is not None:
            return
        self._spans.add([(first_end, last_end)])
        self._buffer.add(rows)
        start = size_bytes = 0
        for stop, row in enumerate(rows, start=1):
            size_bytes += payload_bytes(row)
            if size_bytes >= BATCH_BYTES or stop == len(rows):
                batch = self._open_batch()
                batch.rows += rows[start:stop]
                batch.spans.append((first_end, last_end if stop == len(rows) else row.end_seq))
                batch.size_bytes += size_bytes
                self._backlog_bytes += size_bytes
                start = stop
                size_bytes = 0
        if not rows:
            self._open_batch().spans.append((first_end, last_end))
        self._schedule_write(BATCH_WAIT_S)

    def _open_batch(self) -> HistoryBatch:
        if not self._pending or _is_full(self._pending[-1]):
            self._pending.append(HistoryBatch([], [], 0))
        return self._pending[-1]

    def _schedule_write(self, wait_s: float) -> None:
        if self._in_flight is not None or self._failure is not None or self._closed:
            return
        if self._pending and (self._is_awaited or _is_full(self._pending[0])):
            self._submit_batch()
        elif self._timer is None:
            self._timer = self._loop.call_later(wait_s, self._submit_batch)

    def _submit_batch(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._pending or self._is_prune_due:
            self._in_flight = self._pending.popleft() if self._pending else HistoryBatch([], [], 0, is_idle=True)
            self._in_flight.prune = self._floor
            self._in_flight.checks_ages = self._are_ages_unchecked
            self._are_ages_unchecked = False
            self._work.put(self._in_flight)

    def _on_written(self, batch: HistoryBatch) -> None:
        self._in_flight = None
        self._buffer.remove(batch.rows)
        self._backlog_bytes -= batch.size_bytes
        for _ in range(batch.purge_chunks):
            self._pending_purges.popleft()
        self._readable_index = max(self._readable_index, batch.readable_index)
        if batch.is_pruned and batch.prune == self._floor and not self._are_ages_unchecked:
            self._is_prune_due = False
        if self._pending or self._is_prune_due:
            self._schedule_write(BATCH_WAIT_S if self._pending else PRUNE_PAUSE_S)
        if self._is_awaited:
            self._is_awaited = False
            self.on_awaited_write()

    def _fail(self, error: HistoryError) -> None:
        if self._failure is None and not self._closed:
            self._failure = error
            self._on_failed(error)

    def _check_replay(self, row: Task) -> None:
        """Check that a task replayed from the Raft log matches the stored row with the same sequence number.

        This runs once after startup and detects a database from another cluster. With such a database, newly finished
        tasks would be skipped as duplicates, because their sequence numbers are already taken.
        """
        try:
            stored_id = self._loop_reader.id_at(row.end_seq)
        except CorruptHistoryError as damage:
            self._report(damage)  # Raising would stop the peer, and with it the repair, at every start.
            return
        self._replay_checked = True
        if stored_id is not None and stored_id != row.id:
            mismatch = f"row {row.end_seq} is task {stored_id}, expected {row.id}"
            raise corruption_error(self._path, f"the task history does not match this peer's Raft log: {mismatch}")

    # --- Background threads ---

    def _run_writer(self) -> None:
        try:
            with translate_errors(self._path):
                while (work := self._work.get()) is not None:
                    if isinstance(work, HistoryBatch):
                        self._write(work)
                    elif callable(work):
                        work()
                    elif work is self._damage:
                        self._repair(work)
        except HistoryError as error:
            self._call_on_loop(self._fail, error)
        except Exception as error:  # noqa: BLE001 - otherwise the backlog would grow without limit
            self._call_on_loop(self._fail, HistoryError(f"{self._path}: the writer failed: {error!r}"))

    def _write(self, batch: HistoryBatch) -> None:
        try:
            with translate_errors(self._path):
                self._writer.execute(batch)
        except CorruptHistoryError as damage:
            self._damage = damage
            self._repair(damage)
            self._writer.execute(batch)
        self._call_on_loop(self._on_written, batch)

    def _repair(self, damage: CorruptHistoryError) -> None:
        """Rebuild the database. Raise `damage` instead after `close`, or if the only copy of a row is lost."""
        log.error("history_corrupt", file=str(self._path), problem=damage.detail, hint="this peer is repairing it")
        self._integrity_reader.interrupt()
        try:
            with closing(open_for_writing(self._scratch)) as scratch:
                scratch.execute("PRAGMA synchronous = OFF")
                copy = HistoryWriter(scratch)
                with closing(HistoryReader(self._path)) as reader:
                    is_complete = self._copy_records(reader, copy)
                    if not is_complete and self._has_other_copies:
                        for rows in takewhile(lambda _rows: not self._closed, reader.salvage()):
                            copy.execute(HistoryBatch(rows, [], 0))
                if self._closed or not (is_complete or self._has_other_copies):
                    raise damage
                if not is_complete:
                    self._writer.keep_copy(self._path, self._scratch_copy)
                spans = self._writer.spans.ranges if is_complete else []
                copy.execute(HistoryBatch([], spans, self._writer.stored_index()))
                self._writer.replace_contents(scratch)
        finally:
            self._remove_scratch_files()
        self._verified.set()
        self._call_on_loop(partial(self._on_rebuilt, is_complete=is_complete), damage)

    def _copy_records(self, reader: HistoryReader, copy: HistoryWriter) -> bool:
        """Copy the records up to the first damaged one, and return whether that was all of them."""
        copied = 0
        try:
            for rows in reader.scan():
                if self._closed:
                    return False
                copy.execute(HistoryBatch(rows, [], 0))
                copied += len(rows)
        except CorruptHistoryError:
            return False
        # A row can also vanish from the table without an error, in which case no index agrees with the count.
        for index in ("ended_by_seq", "ended_by_handler"):
            with contextlib.suppress(CorruptHistoryError):
                if reader.count_entries(index) == copied:
                    return True
        return False

    def _remove_scratch_files(self) -> None:
        for file in self._scratch.parent.glob(f"{self._scratch.name}*"):
            file.unlink()

    def _on_rebuilt(self, damage: CorruptHistoryError, *, is_complete: bool) -> None:
        if self._closed:
            return
        log.info("history_repaired", fetching_from_peers=not is_complete)
        if not is_complete:
            self._spans = Spans()
        if self._damage is damage:
            self._damage = None
        self.on_repaired()

    def _run_integrity_check(self) -> None:
        while True:
            try:
                self._integrity_reader.check_counts()
                self._is_counted = True
                self._integrity_reader.check_integrity()
                self._verified.set()
                for _rows in self._integrity_reader.scan():  # SQLite does not know the checksums of the records.
                    if self._closed:
                        return
            except HistoryError as error:
                if not self._closed and "interrupted" not in str(error):
                    self._report(error)
            if self._closing.wait(CHECK_INTERVAL_S):
                return

    def _report(self, error: HistoryError) -> None:
        """Start a repair, or fail if the error is not damage. Any thread may call this."""
        if not isinstance(error, CorruptHistoryError):
            self._call_on_loop(self._fail, error)
        elif self._damage is None:
            self._damage = error
            self._work.put(error)

    def _call_on_loop(self, callback: Callable[[T], None], value: T) -> None:
        with contextlib.suppress(RuntimeError):  # The event loop is already closed.
            self._loop.call_soon_threadsafe(callback, value)

    @contextmanager
    def _report_errors(self) -> Iterator[None]:
        try:
            yield
        except HistoryError as error:
            self._report(error)
            raise

    @contextmanager
    def _borrow_reader(self) -> Iterator[HistoryReader]:
        reader = self._idle_readers.get()
        try:
            with self._report_errors():
                yield reader
        finally:
            self._idle_readers.put(reader)


def row_matches(row: Task, task_filter: TaskFilter, window: SeqRange, floor: RetentionFloor) -> bool:
    """Return whether a listing includes a finished task. This is the in-memory form of `build_list_query`."""
    return (
        window.above < row.seq < window.below
        and floor.retains(row)
        and task_filter.reason in (None, row.reason)
        and task_filter.matches(row)
    )


def _is_full(batch: HistoryBatch) -> bool:
    return len(batch.rows) + len(batch.purge) >= BATCH_ROWS or batch.size_bytes >= BATCH_BYTES
