"""Read a peer's task logs, limit their total size, and exchange logs and progress with other peers.

Invariants:
- After `open`, only the store's own thread touches the disk and the index.
- A disk error loses logs but never stops the peer.
- Before a log is deleted to make room, a marker records that logs of that age may be missing.
- Every fetch ends by its timeout.
- Few requests to one peer are in flight at a time, so their replies cannot crowd out Raft's messages.
- The peer that received the HTTP request has authorized it. Permanent peers trust each other.
- Whatever a temporary peer sends is stored only as a copy, and within the local limits.
- The exchange keeps nothing about a peer that is not connected.
"""

import asyncio
import contextlib
import itertools
import os
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final, Protocol, TypeVar

import msgspec
import structlog

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.config import LimitsConfig
from quorate.consensus.protocol.messages import (
    CopiedLine,
    ProgressReply,
    ProgressRequest,
    TaskLogCopy,
    TaskLogCopyReply,
    TaskLogReply,
    TaskLogRequest,
    TelemetryMessage,
)
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.protocol.telemetry import MAX_PAGE_BYTES, LogLine, LogPage, Progress
from quorate.node.system.housekeeping import idle_delay_s
from quorate.node.system.private_files import create_private_directory, open_private
from quorate.node.task_logs.files import (
    BLOCK_BYTES,
    OFFLINE,
    SEGMENTS,
    LogId,
    LogWriter,
    parse_file_name,
    read_first_time_ms,
    read_page,
)
from quorate.scheduling.model.task import TaskId

MARKER_NAME: Final = "expired"
"""An empty file whose modification time is `LogPage.expired_until_ms`."""
MAX_PENDING_READS: Final = 128
MAX_PENDING_COPIES: Final = 32
UPDATE_DELAY_S: Final = 0.05
"""Size reports are collected for this long before the index is updated."""
SWEEP_BATCH: Final = 50
CLOCK_SKEW_MS: Final = 60_000
"""How far the time of a copied line may be ahead of the local clock."""

T = TypeVar("T")

logger = structlog.get_logger("quorate.task_logs")


class LogKeeper(Protocol):
    """Decides how long a peer keeps its logs. A permanent peer uses its store, and a temporary one a `LogCopier`."""

    def record_size(self, log: LogId, size_bytes: int) -> None: ...

    async def erase(self, is_obsolete: Callable[[LogId], Awaitable[bool]]) -> None: ...


class TaskLogStore:
    def __init__(self, directory: str, limits: LimitsConfig) -> None:
        """Create the store on the event-loop thread, without touching the disk."""
        self._directory = directory
        self._marker = Path(directory, MARKER_NAME)
        self._limits = limits
        self._max_bytes = limits.task_log_total_bytes
        self._loop = asyncio.get_running_loop()
        self._thread = ThreadPoolExecutor(1, "quorate-task-logs")
        self._reported: dict[LogId, int] = {}
        self._pending_reads = 0
        self._pending_copies = 0
        self._sweeper: asyncio.Task[None] | None = None
        self._closed = False
        self._sizes: OrderedDict[LogId, int] = OrderedDict()
        """An upper bound of each log's disk space, starting with the log that grew least recently."""
        self._total_bytes = 0
        self._unswept: list[LogId] = []
        self._expired_until_ms = 0

    def open(self, is_obsolete: Callable[[LogId], bool] | None) -> None:
        """Create the directory and index it in the background. Logs for which `is_obsolete` is true are deleted."""
        try:
            create_private_directory(self._marker.parent)
            if not self._marker.exists():
                # Logs from before this moment were lost with an earlier data directory, if there was one.
                self._mark_expired(time.time_ns() // 1_000_000)
            self._expired_until_ms = max(0, self._marker.stat().st_mtime_ns // 1_000_000)
        except OSError as error:
            logger.warning("task_logs_unavailable", directory=self._directory, error=str(error))
        self._thread.submit(self._scan)
        if is_obsolete is not None:
            self._sweeper = self._loop.create_task(self._sweep(is_obsolete))

    def close(self) -> None:
        self._closed = True
        if self._sweeper is not None:
            self._sweeper.cancel()
        self._thread.shutdown(wait=False, cancel_futures=True)

    def record_size(self, log: LogId, size_bytes: int) -> None:
        """Account for a log that a worker has created or extended."""
        if not self._reported:
            self._loop.call_later(UPDATE_DELAY_S, self._submit_reports)
        self._reported[log] = size_bytes

    def _submit_reports(self) -> None:
        reported = self._reported
        self._reported = {}
        if not self._closed:
            self._thread.submit(self._update, reported)

    def read(self, request: TaskLogRequest, reply: Callable[[LogPage | None], object]) -> None:
        """Call `reply` with a page, or with None if too many reads are waiting or the files are unreadable."""
        if self._closed or self._pending_reads >= MAX_PENDING_READS:
            reply(None)
            return

        def finish(future: asyncio.Future[LogPage | None]) -> None:
            self._pending_reads -= 1
            reply(None if future.cancelled() else future.result())

        self._pending_reads += 1
        self._loop.run_in_executor(self._thread, self._read, request).add_done_callback(finish)

    def store_copies(self, copies: dict[LogId, list[LogLine]], reply: Callable[[bool], object]) -> None:
        """Append lines from a temporary peer, and call `reply` with whether they were written."""
        if self._closed or self._pending_copies >= MAX_PENDING_COPIES:
            reply(False)
            return

        def finish(future: asyncio.Future[bool]) -> None:
            self._pending_copies -= 1
            reply(not future.cancelled() and future.result())

        self._pending_copies += 1
        self._loop.run_in_executor(self._thread, self._store_copies, copies).add_done_callback(finish)

    async def run(self, function: Callable[[], T]) -> T:
        """Call a function that reads the files in the store's thread."""
        return await self._loop.run_in_executor(self._thread, function)

    async def list_reported(self) -> list[LogId]:
        """Return the logs that were reported so far, and have not been deleted."""
        self._submit_reports()
        return await self.run(lambda: list(self._sizes))

    def delete(self, logs: Sequence[LogId]) -> None:
        self._thread.submit(lambda: list(map(self._delete, logs)))

    async def _sweep(self, is_obsolete: Callable[[LogId], bool]) -> None:
        """Delete the logs of tasks that were purged or have left the history, a few at a time."""
        while True:
            await asyncio.sleep(idle_delay_s(self._loop.time()))
            if self._total_bytes:
                batch = await self._loop.run_in_executor(self._thread, self._next_sweep_batch)
                for log in filter(is_obsolete, batch):
                    self._thread.submit(self._delete, log)

    async def erase(self, is_obsolete: Callable[[LogId], Awaitable[bool]]) -> None:
        """Delete all obsolete logs now, including those that the index lacks. Raises OSError."""
        for position, log in enumerate(await self._loop.run_in_executor(self._thread, self._list_logs)):
            if await is_obsolete(log):
                await self._loop.run_in_executor(self._thread, self._erase, log)
            elif not position % SWEEP_BATCH:
                await asyncio.sleep(0)

    # --- The store's thread ---

    def _list_logs(self) -> set[LogId]:
        return set(filter(None, [parse_file_name(path.name) for path in Path(self._directory).glob("*")]))

    def _erase(self, log: LogId) -> None:
        self._total_bytes -= self._sizes.pop(log, 0)
        for segment in SEGMENTS:
            Path(log.path(self._directory, segment)).unlink(missing_ok=True)

    def _read(self, request: TaskLogRequest) -> LogPage | None:
        log = LogId(request.task, request.seq, request.attempt)
        if request.accepts_copy and log not in self._sizes and log._replace(is_copy=True) in self._sizes:
            log = log._replace(is_copy=True)
        try:
            page = read_page(
                self._directory, log, request.after, request.max_lines, request.max_bytes, from_end=request.from_end
            )
        except (OSError, ValueError):
            return None
        return msgspec.structs.replace(page, expired_until_ms=self._expired_until_ms)

    def _store_copies(self, copies: dict[LogId, list[LogLine]]) -> bool:
        # The time of a deleted line becomes the marker, which would call all logs expired until that time.
        latest_ms = time.time_ns() // 1_000_000 + CLOCK_SKEW_MS
        sizes: dict[LogId, int] = {}
        try:
            for log, lines in copies.items():
                writer = LogWriter(self._directory, self._limits, log, sizes.__setitem__)
                writer.extend([msgspec.structs.replace(line, at_ms=min(line.at_ms, latest_ms)) for line in lines])
        except (OSError, ValueError):
            return False
        finally:
            self._update(sizes)
        return True

    def _scan(self) -> None:
        found: dict[LogId, tuple[float, int]] = {}
        with contextlib.suppress(OSError), os.scandir(self._directory) as entries:
            for entry in entries:
                if (log := parse_file_name(entry.name)) is not None:
                    with contextlib.suppress(OSError):
                        status = entry.stat()
                        (modified, size) = found.get(log, (0.0, 0))
                        blocks = max(1, -(-status.st_size // BLOCK_BYTES))
                        found[log] = max(modified, status.st_mtime), size + blocks * BLOCK_BYTES
        self._update({log: found[log][1] for log in sorted(found, key=found.__getitem__)})

    def _update(self, sizes: dict[LogId, int]) -> None:
        for log, size_bytes in sizes.items():
            self._total_bytes += size_bytes - self._sizes.pop(log, 0)
            self._sizes[log] = size_bytes
        while self._total_bytes > self._max_bytes:
            oldest = next(iter(self._sizes))
            with contextlib.suppress(OSError, ValueError):
                self._mark_expired(max([read_first_time_ms(oldest.path(self._directory, each)) for each in SEGMENTS]))
            self._delete(oldest)

    def _mark_expired(self, until_ms: int) -> None:
        if until_ms > self._expired_until_ms:
            self._expired_until_ms = until_ms
            os.close(open_private(self._marker, os.O_WRONLY))
            os.utime(self._marker, ns=(until_ms * 1_000_000, until_ms * 1_000_000))

    def _delete(self, log: LogId) -> None:
        self._total_bytes -= self._sizes.pop(log, 0)
        for segment in SEGMENTS:
            with contextlib.suppress(OSError, ValueError):
                os.unlink(log.path(self._directory, segment))

    def _next_sweep_batch(self) -> list[LogId]:
        self._unswept = self._unswept or list(self._sizes)
        batch = self._unswept[-SWEEP_BATCH:]
        del self._unswept[-SWEEP_BATCH:]
        return batch


MAX_IN_FLIGHT: Final = 8
SILENT_TIMEOUT_S: Final = 0.1
"""The timeout for a peer that has not answered since a request to it timed out."""

ReplyT = TypeVar("ReplyT", TaskLogReply, TaskLogCopyReply, ProgressReply)
Request = TaskLogRequest | TaskLogCopy | ProgressRequest
FindProgress = Callable[[TaskId, int], Progress | None]
"""Returns the progress of a local attempt, given its task and fencing token."""


class TelemetryExchange:
    def __init__(self, peer: Peer, store: TaskLogStore, find_progress: FindProgress) -> None:
        self._peer = peer
        self._store = store
        self._find_progress = find_progress
        self._loop = asyncio.get_running_loop()
        # A late reply to a request from before a restart must not match a new request.
        self._numbers = itertools.count(peer.ports.entropy.getrandbits(62))
        self._waiting: dict[tuple[PeerId, int], asyncio.Future[TelemetryMessage | None]] = {}
        self._slots: dict[PeerId, asyncio.Semaphore] = {}
        self._silent: set[PeerId] = set()

    async def fetch(self, peer: PeerId, request: Request, reply_type: type[ReplyT], timeout_s: float) -> ReplyT | None:
        """Send a request, whose `number` is replaced, to any peer. Return None if that peer is unreachable."""
        request = msgspec.structs.replace(request, number=next(self._numbers))
        future = self._waiting[peer, request.number] = self._loop.create_future()
        try:
            async with (
                asyncio.timeout(min(timeout_s, SILENT_TIMEOUT_S) if peer in self._silent else timeout_s),
                self._slots.setdefault(peer, asyncio.Semaphore(MAX_IN_FLIGHT)),
            ):
                reply = await future if self._send(peer, request) else None
        except TimeoutError:
            self._silent.add(peer)
            return None
        finally:
            del self._waiting[peer, request.number]
            if not self._peer.raft.is_reachable(peer):
                self._forget(peer)
        return reply if isinstance(reply, reply_type) else None

    def on_connected(self, peer: PeerId) -> None:
        self._silent.discard(peer)

    def on_disconnected(self, peer: PeerId) -> None:
        self._forget(peer)
        for (recipient, _), future in self._waiting.items():
            if recipient == peer and not future.done():
                future.set_result(None)

    def _forget(self, peer: PeerId) -> None:
        self._slots.pop(peer, None)
        self._silent.discard(peer)

    def on_message(self, sender: PeerId, message: TelemetryMessage) -> None:
        if isinstance(message, TaskLogRequest):
            self._store.read(message, lambda page: self._send(sender, TaskLogReply(message.number, page)))
        elif isinstance(message, TaskLogCopy):
            self._on_copy(sender, message)
        elif isinstance(message, ProgressRequest):
            self._send(sender, ProgressReply(message.number, self._find_progress(message.task, message.fence)))
        else:
            self._silent.discard(sender)
            future = self._waiting.get((sender, message.number))
            if future is not None and not future.done():
                future.set_result(message)

    def _on_copy(self, sender: PeerId, message: TaskLogCopy) -> None:
        if sum(map(measure_line, message.lines[:-1])) >= MAX_PAGE_BYTES:
            self._peer.replica.reject_frame(sender, "lines: a copy of task logs is larger than one page")
            return
        copies: dict[LogId, list[LogLine]] = {}
        for copied in message.lines:
            copies.setdefault(LogId(copied.task, copied.seq, copied.attempt, is_copy=True), []).append(copied.line)
        # A late copy must not bring back what an erasure has deleted.
        wanted = {log: lines for log, lines in copies.items() if log.seq != OFFLINE and not _is_gone(self._peer, log)}
        self._store.store_copies(
            wanted, lambda is_stored: self._send(sender, TaskLogCopyReply(message.number, is_stored))
        )

    def _send(self, to: PeerId, message: TelemetryMessage) -> bool:
        if to != self._peer.id:
            return self._peer.replica.send(to, message)
        self._loop.call_soon(self.on_message, to, message)
        return True


def measure_line(copied: CopiedLine) -> int:
    """Return the approximate size of a line in a `TaskLogCopy`, in bytes."""
    return len(copied.line.text.encode()) + len(copied.line.source) + 64


def can_judge_logs(peer: Peer) -> bool:
    """Return whether this peer's state is current enough for `is_obsolete`."""
    return peer.raft.leader is not None and not peer.raft.unapplied and peer.replica.history_complete


def is_obsolete(peer: Peer, log: LogId) -> bool:
    """Return whether a log's task was purged or has left the history. If this peer cannot tell, return False."""
    return can_judge_logs(peer) and _is_gone(peer, log)


def _is_gone(peer: Peer, log: LogId) -> bool:
    """Return whether a log's task was deleted by the entries that this peer has applied."""
    if not peer.replica.history_complete or log.seq > peer.machine.last_seq:
        return False
    if log.seq == OFFLINE and (log.task in peer.outbox.tasks or log.task in peer.island.offline_log.results):
        return False  # The cluster may not know the task yet.
    task = peer.find(log.task)
    if task is None and (row := peer.ports.history.find(log.task)) is not None:
        # A clock correction may bring back a task that has expired but cannot be deleted yet.
        task = row if peer.machine.deletion_floor().retains(row) else None
    return task is None or log.seq not in (task.seq, OFFLINE)
