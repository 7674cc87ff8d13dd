"""Ordered, asynchronous writes to the data directory.

One flush is in flight at a time, and batches submitted in the meantime wait for the next. Most writes are small appends
to an open file. The event loop copies those into the page cache and has the kernel flush them (see `aio_fsync`). A
flusher thread executes everything else.

Pending batches that only write to the same file are merged into one flush. Their writes may reach the disk in any
order, so a crash can keep a later write and lose an earlier one, as it can with two pages of a single write.

Invariants:
- Batches execute in submission order. A batch is reported as flushed only when it and all earlier ones are durable.
- The first error is fatal. It is reported once, and nothing is executed afterwards.
- Running out of file descriptors is not an error. It delays the flush until a descriptor is free.
- A failed fsync is never retried. The kernel may have dropped the dirty pages, so a retry could falsely succeed.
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

from quorate.consensus.protocol.ports import DiskOp, NoDescriptorError, Rename, Sync, Write
from quorate.node.disk.aio_fsync import AioFsync
from quorate.node.disk.lock import LOCK_NAME, DirectoryLock
from quorate.node.disk.writer import DirectoryWriter, DiskBatch, FileSystem, OsFileSystem
from quorate.node.system.open_files import EXHAUSTED_ERRNOS
from quorate.node.system.private_files import prepare_data_directory

MAX_PENDING_BYTES = 256 * 1024 * 1024
"""Maximum bytes waiting to be flushed.

Normal operation stays far below this limit, so reaching it is treated as a disk failure.
"""
MAX_MERGED_BYTES = 8 * 1024 * 1024
MAX_LOOP_WRITE_BYTES = 512 * 1024
"""Largest write that the event loop copies into the page cache itself, which takes about 0.1 ms."""
FREE_SPACE_CACHE_S = 1.0

_RESERVED_NAMES = (LOCK_NAME, "history.sqlite")  # Files that other components own.


class AsyncFlush(Protocol):
    """The interface of `AioFsync`, which tests replace."""

    eventfd: int

    def start(self, descriptor: int, /) -> bool: ...
    def result(self) -> int: ...
    def wait(self) -> int: ...
    def close(self) -> None: ...


def open_disk(
    directory: Path,
    loop: asyncio.AbstractEventLoop,
    on_flushed: Callable[[list[int]], None],
    on_failed: Callable[[OSError], None],
) -> "DirectoryDisk":
    """Open the data directory with the fastest available flush method. Raises DirectoryInUseError or OSError."""
    return DirectoryDisk(directory, loop, on_flushed, on_failed, OsFileSystem(), AioFsync.open())


class DirectoryDisk:
    """A `ports.Disk` backed by an exclusively locked directory.

    Each submitted batch of writes has a number, its ticket. After a flush, `on_flushed` is called once with the tickets
    of all batches that became durable. `on_failed` is called at most once, and no flush is reported after it. Both
    callbacks run on the event loop, never inside `submit`.

    `kernel` performs flushes through Linux AIO. If it is None, a background thread performs all of them.
    """

    def __init__(
        self,
        directory: Path,
        loop: asyncio.AbstractEventLoop,
        on_flushed: Callable[[list[int]], None],
        on_failed: Callable[[OSError], None],
        files: FileSystem,
        kernel: AsyncFlush | None,
    ) -> None:
        """Create and lock the directory. Raises DirectoryInUseError or OSError."""
        prepare_data_directory(directory)
        self._lock = DirectoryLock(directory)
        self._directory = directory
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
        self._writer = DirectoryWriter(directory, files, set(self.names()))
        self._kernel = kernel
        if kernel is not None:
            loop.add_reader(kernel.eventfd, self._on_eventfd)
        self._work: queue.SimpleQueue[list[DiskBatch] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="quorate-flusher", daemon=True)
        self._thread.start()

    # --- ports.Disk (event-loop thread) ---

    def names(self) -> list[str]:
        """Return the sorted file names, excluding the lock file and the history database."""
        with os.scandir(self._directory) as entries:
            return sorted(e.name for e in entries if e.is_file() and not e.name.startswith(_RESERVED_NAMES))

    def read(self, name: str) -> bytes:
        return (self._directory / _validate_name(name)).read_bytes()

    def read_at(self, name: str, offset: int, size: int) -> bytes:
        try:
            descriptor = os.open(self._directory / _validate_name(name), os.O_RDONLY | os.O_CLOEXEC)
        except OSError as error:
            if error.errno in EXHAUSTED_ERRNOS:
                raise NoDescriptorError(error.errno, error.strerror, error.filename) from None
            raise
        try:
            return os.pread(descriptor, size, offset)
        finally:
            os.close(descriptor)

    def submit(self, ticket: int, ops: Sequence[DiskOp]) -> None:
        """Queue a batch without blocking. Raises ValueError if an operation has an invalid file name."""
        batch = _build_batch(ticket, ops)
        if self._failure is not None or self._closed:
            return
        self._pending.append(batch)
        self._pending_bytes += batch.size_bytes
        if self._pending_bytes > MAX_PENDING_BYTES:
            waiting, limit = self._pending_bytes >> 20, MAX_PENDING_BYTES >> 20
            message = f"the disk is too slow: {waiting} MiB are waiting to be flushed (limit {limit} MiB)"
            self._fail(OSError(errno.EBUSY, message, str(self._directory)))
        elif not self._in_flight:
            self._start_flush()

    def free_bytes(self) -> int:
        now = time.monotonic()
        if now >= self._free_cached_until:
            state = os.statvfs(self._directory)
            self._free_bytes = state.f_bavail * state.f_frsize
            self._free_cached_until = now + FREE_SPACE_CACHE_S
        return self._free_bytes

    def close(self) -> None:
        """Write pending batches, stop the flusher and unlock the directory. No callback runs after this returns."""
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
        self._writer.stop_waiting()
        self._thread.join()
        self._writer.close()
        self._lock.release()

    # --- Flushing (event-loop thread) ---

    def _start_flush(self) -> None:
        first = self._pending[0]
        write_inline = (
            self._kernel is not None and first.appends_to != "" and self._writer.can_write_inline(first.appends_to)
        )
        self._in_flight = self._take_mergeable(MAX_LOOP_WRITE_BYTES if write_inline else MAX_MERGED_BYTES)
        if not write_inline or sum(batch.size_bytes for batch in self._in_flight) > MAX_LOOP_WRITE_BYTES:
            self._work.put(self._in_flight)
            return
        try:
            descriptor = self._writer.write(self._in_flight)
        except OSError as error:
            self._fail(error)
            return
        self._in_kernel = self._kernel is not None and self._kernel.start(descriptor)
        if not self._in_kernel:
            self._work.put(self._in_flight)  # No fsync was attempted, so the thread can safely repeat the write.

    def _take_mergeable(self, limit_bytes: int) -> list[DiskBatch]:
        """Dequeue the oldest pending batch of writes, and the batches after it that can share its flush."""
        batches = [self._pending.popleft()]
        name = batches[0].appends_to
        size_bytes = batches[0].size_bytes
        while name and self._pending and self._pending[0].appends_to == name:
            size_bytes += self._pending[0].size_bytes
            if size_bytes > limit_bytes:
                break
            batches.append(self._pending.popleft())
        return batches

    def _on_eventfd(self) -> None:
        assert self._kernel is not None
        code = self._kernel.result()
        self._in_kernel = False
        if code == 0:
            self._complete_flush()
        else:
            self._fail(self._writer.flush_error(self._in_flight, code))

    def _complete_flush(self) -> None:
        completed, self._in_flight = self._in_flight, []
        if self._failure is not None or self._closed:
            return
        self._pending_bytes -= sum(batch.size_bytes for batch in completed)
        if self._pending:
            self._start_flush()
        self._on_flushed([batch.ticket for batch in completed])

    def _fail(self, error: OSError) -> None:
        if self._failure is None:
            self._failure = error
            self._loop.call_soon(self._on_failed, error)

    # --- Flusher thread ---

    def _run(self) -> None:
        while (batches := self._work.get()) is not None:
            try:
                for mergeable in _group_mergeable(batches):
                    self._writer.execute(mergeable)
            except OSError as error:
                self._call_on_loop(self._fail, error)
                return
            except Exception as error:  # noqa: BLE001 - otherwise the peer would wait forever for the flush
                self._call_on_loop(
                    self._fail, OSError(errno.EIO, f"the flusher thread failed: {error!r}", str(self._directory))
                )
                return
            self._call_on_loop(self._complete_flush)

    def _call_on_loop(self, callback: Callable[..., None], *values: object) -> None:
        with contextlib.suppress(RuntimeError):  # The event loop is already closed.
            self._loop.call_soon_threadsafe(callback, *values)


def _group_mergeable(batches: list[DiskBatch]) -> list[list[DiskBatch]]:
    """Group batches of writes for flushing: all together if they write to the same file, otherwise each alone."""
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
    """Return the file name if `ops` are writes to one file with an optional final sync, otherwise ""."""
    if not ops or not isinstance(ops[0], Write):
        return ""
    name = ops[0].name
    last = ops[-1]
    writes = ops[:-1] if isinstance(last, Sync) and last.name == name else ops
    return name if all(isinstance(op, Write) and op.name == name for op in writes) else ""


def _validate_name(name: str) -> str:
    if not name or "/" in name or "\0" in name or name in (".", "..") or name.startswith(_RESERVED_NAMES):
        raise ValueError(f"{name!r} is reserved or is not a plain file name")
    return name
