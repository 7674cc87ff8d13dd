"""The data folder, and the order in which it is written.

Law: batches are executed one after the other in the order they were submitted, and a ticket is reported only when
everything in its batch, and in every batch before it, is durable. The first error ends it: it is reported once,
nothing is executed afterwards, and no flush is ever tried again (after a failed fsync the kernel may have dropped the
pages it could not write, and a second one would lie).

Theory of operation. One flight at a time; what is submitted meanwhile waits for the next. A small append to an open
file, which is nearly everything a peer writes, is copied into the page cache by the loop thread itself (microseconds)
and flushed by the kernel, which rings when it is done (`kernel_flush` says why). Everything else goes to a thread.
Batches that wait together are merged when all of them only write to one and the same file; their writes are then
flushed together, in no order among themselves, so a crash may leave a later one without an earlier one, exactly as it
may with two pages of one write.
"""

import asyncio
import contextlib
import errno
import os
import queue
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Protocol

from quorate.consensus.protocol.ports import DiskOp, Rename, Sync, Write
from quorate.node.disk.aio_fsync import AioFsync
from quorate.node.disk.lock import LOCK_NAME, DirectoryLock
from quorate.node.disk.writer import DirectoryWriter, DiskBatch, FileSystem, OsFileSystem

MAX_PENDING_BYTES = 256 * 1024 * 1024
"""Submitted and not yet durable. A peer bounds its own batches far below; beyond this the disk has stopped keeping
up."""
MAX_MERGED_BYTES = 8 * 1024 * 1024
MAX_LOOP_WRITE_BYTES = 512 * 1024
"""What the loop thread may copy into the page cache at once (about 0.1 ms)."""
FREE_SPACE_CACHE_S = 1.0

_RESERVED_NAMES = (LOCK_NAME, "history.sqlite")  # kept in the same folder by other parts of `node`


class AsyncFlush(Protocol):
    """As `KernelFlush`."""

    eventfd: int

    def start(self, descriptor: int, /) -> bool: ...
    def result(self) -> int: ...
    def wait(self) -> int: ...
    def close(self) -> None: ...


def open_disk(
    folder: Path,
    loop: asyncio.AbstractEventLoop,
    on_flushed: Callable[[list[int]], None],
    on_failed: Callable[[OSError], None],
) -> "DirectoryDisk":
    """The real disk, in the fastest way this machine offers. Raises FolderInUseError or OSError."""
    return DirectoryDisk(folder, loop, on_flushed, on_failed, OsFileSystem(), AioFsync.open())


class DirectoryDisk:
    """`ports.Disk` on one folder, which it locks for this process.

    `on_flushed(tickets)` and `on_failed(error)` are called on the loop, never from inside `submit`; the tickets of one
    flight come as one list. `on_failed` comes at most once, and no ticket after it. `kernel`: None if the thread is to
    flush.
    """

    def __init__(
        self,
        folder: Path,
        loop: asyncio.AbstractEventLoop,
        on_flushed: Callable[[list[int]], None],
        on_failed: Callable[[OSError], None],
        files: FileSystem,
        kernel: AsyncFlush | None,
    ) -> None:
        """Raises FolderInUseError, or OSError when the folder cannot be made or written."""
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._lock = DirectoryLock(folder)
        self._directory = folder
        self._loop = loop
        self._on_flushed = on_flushed
        self._on_failed = on_failed
        self._pending: deque[DiskBatch] = deque()
        self._pending_bytes = 0
        self._in_flight: list[DiskBatch] = []
        self._in_kernel = False
        self._failure: OSError | None = None
        self._closed = False
        self._free_bytes = 0
        self._free_cached_until = 0.0
        self._writer = DirectoryWriter(folder, files, set(self.names()))
        self._kernel = kernel
        if kernel is not None:
            loop.add_reader(kernel.eventfd, self._on_eventfd)
        self._work: queue.SimpleQueue[list[DiskBatch] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="quorate-flusher", daemon=True)
        self._thread.start()

    # --- what the peer calls, on the loop thread ---------------------------------------------------------------------

    def names(self) -> list[str]:
        """The files here, sorted, without those other parts keep here."""
        with os.scandir(self._directory) as entries:
            return sorted(e.name for e in entries if e.is_file() and not e.name.startswith(_RESERVED_NAMES))

    def read(self, name: str) -> bytes:
        return (self._directory / _validate_name(name)).read_bytes()

    def read_at(self, name: str, offset: int, size: int) -> bytes:
        descriptor = os.open(self._directory / _validate_name(name), os.O_RDONLY | os.O_CLOEXEC)
        try:
            return os.pread(descriptor, size, offset)
        finally:
            os.close(descriptor)

    def submit(self, ticket: int, ops: Sequence[DiskOp]) -> None:
        """Hand a batch over; returns at once. Raises ValueError for a name that is not a plain file name."""
        batch = _build_batch(ticket, ops)
        if self._failure is not None or self._closed:
            return
        self._pending.append(batch)
        self._pending_bytes += batch.size_bytes
        if self._pending_bytes > MAX_PENDING_BYTES:
            waiting, limit = self._pending_bytes >> 20, MAX_PENDING_BYTES >> 20
            words = f"the disk does not keep up: {waiting} MiB wait to be flushed (limit {limit} MiB)"
            self._fail(OSError(errno.EBUSY, words, str(self._directory)))
        elif not self._in_flight:
            self._start_flush()

    def pending_bytes(self) -> int:
        """Submitted and not yet reported as flushed."""
        return self._pending_bytes

    def free_bytes(self) -> int:
        now = time.monotonic()
        if now >= self._free_cached_until:
            state = os.statvfs(self._directory)
            self._free_bytes = state.f_bavail * state.f_frsize
            self._free_cached_until = now + FREE_SPACE_CACHE_S
        return self._free_bytes

    def close(self) -> None:
        """Execute what was submitted, stop the thread, give the folder back. Blocks until then; no callback comes
        afterwards."""
        if self._closed:
            return
        self._closed = True
        if self._kernel is not None:
            self._loop.remove_reader(self._kernel.eventfd)
            if self._in_kernel and self._kernel.wait() != 0:
                self._pending.clear()
            self._kernel.close()
        if self._failure is None and self._pending:
            self._work.put(list(self._pending))
        self._work.put(None)
        self._thread.join()
        self._writer.close()
        self._lock.release()

    # --- one flight, on the loop thread -----------------------------------------------------------------------------

    def _start_flush(self) -> None:
        """Begin to execute what waits, as much of it as may go together."""
        first = self._pending[0]
        small = self._kernel is not None and first.appends_to != "" and self._writer.can_write_inline(first.appends_to)
        self._in_flight = self._take_mergeable(MAX_LOOP_WRITE_BYTES if small else MAX_MERGED_BYTES)
        if not small or sum(batch.size_bytes for batch in self._in_flight) > MAX_LOOP_WRITE_BYTES:
            self._work.put(self._in_flight)
            return
        try:
            descriptor = self._writer.write(self._in_flight)
        except OSError as error:
            self._fail(error)
            return
        self._in_kernel = self._kernel is not None and self._kernel.start(descriptor)
        if not self._in_kernel:
            self._work.put(self._in_flight)  # the same bytes once more, and no flush was tried yet

    def _take_mergeable(self, limit_bytes: int) -> list[DiskBatch]:
        """The first waiting batch, and those after it that may be merged with it."""
        together = [self._pending.popleft()]
        name = together[0].appends_to
        size_bytes = together[0].size_bytes
        while name and self._pending and self._pending[0].appends_to == name:
            size_bytes += self._pending[0].size_bytes
            if size_bytes > limit_bytes:
                break
            together.append(self._pending.popleft())
        return together

    def _on_eventfd(self) -> None:
        assert self._kernel is not None
        code = self._kernel.result()
        self._in_kernel = False
        if code == 0:
            self._complete_flush()
        else:
            self._fail(self._writer.flush_error(self._in_flight, code))

    def _complete_flush(self) -> None:
        landed, self._in_flight = self._in_flight, []
        if self._failure is not None or self._closed:
            return
        self._pending_bytes -= sum(batch.size_bytes for batch in landed)
        if self._pending:
            self._start_flush()
        self._on_flushed([batch.ticket for batch in landed])

    def _fail(self, error: OSError) -> None:
        if self._failure is None:
            self._failure = error
            self._loop.call_soon(self._on_failed, error)

    # --- the flusher thread -----------------------------------------------------------------------------------------

    def _run(self) -> None:
        while (batches := self._work.get()) is not None:
            try:
                for mergeable in _group_mergeable(batches):
                    self._writer.execute(mergeable)
            except OSError as error:
                self._call_on_loop(self._fail, error)
                return
            except Exception as error:  # noqa: BLE001 - a flusher that dies silently would leave its peer waiting
                self._call_on_loop(
                    self._fail, OSError(errno.EIO, f"the flusher failed: {error!r}", str(self._directory))
                )
                return
            self._call_on_loop(self._complete_flush)

    def _call_on_loop(self, callback: Callable[..., None], *values: object) -> None:
        with contextlib.suppress(RuntimeError):  # the loop is closed: nobody is left to tell
            self._loop.call_soon_threadsafe(callback, *values)


def _group_mergeable(batches: list[DiskBatch]) -> list[list[DiskBatch]]:
    """As they came if they were gathered for one flight; else (the last ones, at the end) one by one."""
    name = batches[0].appends_to
    if name and all(batch.appends_to == name for batch in batches):
        return [batches]
    return [[batch] for batch in batches]


def _build_batch(ticket: int, ops: Sequence[DiskOp]) -> DiskBatch:
    size_bytes = 0
    for op in ops:
        match op:
            case Write(name, _, data):
                size_bytes += len(data)
                _validate_name(name)
            case Rename(old, new):
                _validate_name(old)
                _validate_name(new)
            case _:
                _validate_name(op.name)
    return DiskBatch(ticket, tuple(ops), size_bytes, _appends_to(ops))


def _appends_to(ops: Sequence[DiskOp]) -> str:
    """The file, if the batch is writes to one file and nothing else but a Sync of it as the last word."""
    if not ops or not isinstance(ops[0], Write):
        return ""
    name = ops[0].name
    last = ops[-1]
    writes = ops[:-1] if isinstance(last, Sync) and last.name == name else ops
    return name if all(isinstance(op, Write) and op.name == name for op in writes) else ""


def _validate_name(name: str) -> str:
    if not name or "/" in name or "\0" in name or name in (".", "..") or name.startswith(_RESERVED_NAMES):
        raise ValueError(f"{name!r} is not a plain file name of the data folder")
    return name
