"""Exclusive access to the data directory, and ordered, asynchronous writes to it.

Most batches are one small write to an open file. The event loop copies that into the page cache and has the kernel
flush it (see `aio_fsync`). A flusher thread executes everything else.

Invariants:
- One batch is in flight at a time. `FlushGate` collects the writes for the next one.
- The first error is fatal. It is reported once, and nothing is executed afterwards.
- Running out of file descriptors is not an error. It delays the flush until a descriptor is free.
- A failed fsync is never retried. The kernel may have dropped the dirty pages, so a retry could falsely succeed.
- Opening and closing a directory changes no file in it, not even the lock file.
- Only the lock holder writes to the directory. The kernel releases the lock when the process exits for any reason, and
  forked children do not retain it.
"""

import asyncio
import contextlib
import errno
import os
import queue
import shutil
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from quorate.consensus.protocol.ports import DiskOp, Rename, Write
from quorate.errors import QuorateError
from quorate.node.disk.aio_fsync import AioFsync
from quorate.node.disk.writer import DirectoryWriter
from quorate.node.system.data_directory import LOCK_NAME, DirectoryReader, validate_name
from quorate.node.system.private_files import open_private, prepare_data_directory
from quorate.platforms import register_at_fork, require_posix

_held: set[int] = set()


def _close_in_child() -> None:
    """Close inherited locks after a fork, so that a child that outlives the peer cannot block a restart."""
    for descriptor in _held:
        os.close(descriptor)
    _held.clear()


register_at_fork(after_in_child=_close_in_child)


class DirectoryInUseError(QuorateError):
    """Another process has locked the data directory."""


class _Lock:
    """The descriptors of a lock, which forked children do not retain."""

    def __init__(self) -> None:
        self._descriptors: list[int] = []

    def _hold(self, descriptor: int) -> int:
        self._descriptors.append(descriptor)
        _held.add(descriptor)
        return descriptor

    def release(self) -> None:
        """Release the lock. The lock file is kept because deleting it would race with other starting processes."""
        while self._descriptors:
            if (descriptor := self._descriptors.pop()) in _held:
                _held.discard(descriptor)
                os.close(descriptor)


class FileLock(_Lock):
    """An exclusive lock on an empty file, held from construction until `release()`."""

    def __init__(self, path: Path) -> None:
        """Create and lock the file. Raises BlockingIOError if the lock is held, or another OSError."""
        import fcntl

        super().__init__()
        try:
            fcntl.flock(self._hold(open_private(path, os.O_RDWR)), fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            self.release()
            raise


class DirectoryLock(_Lock):
    """An exclusive lock on a directory, held from construction until `release()`.

    It locks the directory itself, so that deleting the lock file admits no second process. It also locks that file,
    because a network file system shares only the locks of regular files between hosts.
    """

    def __init__(self, directory: Path) -> None:
        """Acquire the lock. Raises DirectoryInUseError if it is held, or OSError if the directory is not writable."""
        import fcntl

        super().__init__()
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(self.release)
            self._descriptor = self._hold(open_private(directory / LOCK_NAME, os.O_RDWR))
            directory_descriptor = self._hold(os.open(directory, os.O_RDONLY | os.O_DIRECTORY))
            try:
                fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                _lock_if_supported(directory_descriptor)
            except BlockingIOError:
                holder = os.pread(self._descriptor, 32, 0).decode("ascii", "replace").strip()
                owner = f"process {holder}" if holder else "another process"
                fix = "stop that process or use a different directory"
                raise DirectoryInUseError(f"data directory {directory} is in use by {owner}; {fix}") from None
            on_failure.pop_all()

    def record_holder(self) -> None:
        """Write this process's ID to the lock file, for the error that another process reports."""
        with contextlib.suppress(OSError):  # A full disk is reported by the writes that matter.
            os.ftruncate(self._descriptor, 0)
            os.pwrite(self._descriptor, f"{os.getpid()}\n".encode(), 0)


def _lock_if_supported(directory_descriptor: int) -> None:
    """Lock a directory unless its file system cannot. Raises BlockingIOError if another process holds the lock."""
    import fcntl

    try:
        fcntl.flock(directory_descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        if isinstance(error, BlockingIOError):
            raise


MAX_LOOP_WRITE_BYTES = 512 * 1024
"""Largest write that the event loop copies into the page cache itself, which takes about 0.1 ms."""
FREE_SPACE_CACHE_S = 0.1
"""A busy peer must not be able to use up its reserve of disk space between two readings."""


class LockedDirectory(DirectoryReader):
    """An exclusively locked data directory with blocking writes, as recovery and restore commands use it."""

    def __init__(self, directory: Path) -> None:
        """Create and lock the directory. Raises DirectoryInUseError or OSError."""
        require_posix("Using a data directory")
        super().__init__(directory)
        prepare_data_directory(directory)
        self._lock = DirectoryLock(directory)
        self._writer = DirectoryWriter(directory, set(self.names()))
        self._free_bytes = 0
        self._free_cached_until = 0.0

    def submit(self, ticket: int, ops: Sequence[DiskOp]) -> None:  # noqa: ARG002 - the ticket is never reported
        """Execute a batch, and return when it is durable. Raises OSError."""
        self._lock.record_holder()
        self._writer.execute(ops)

    def free_bytes(self) -> int:
        if (now := time.monotonic()) >= self._free_cached_until:
            with contextlib.suppress(OSError):  # The next write or periodic check reports a directory that is gone.
                self._free_bytes = shutil.disk_usage(self._directory).free
            self._free_cached_until = now + FREE_SPACE_CACHE_S
        return self._free_bytes

    def close(self) -> None:
        self._writer.close()
        self._lock.release()


class DirectoryDisk(LockedDirectory):
    """A `ports.Disk` backed by an exclusively locked directory.

    `on_flushed` receives the ticket of a batch once it is durable. `on_failed` is called at most once, and no flush is
    reported after it. Both callbacks run on the event loop, never inside `submit`.

    Where Linux AIO is unavailable, the flusher thread performs all flushes.
    """

    def __init__(
        self,
        directory: Path,
        loop: asyncio.AbstractEventLoop,
        on_flushed: Callable[[int], None],
        on_failed: Callable[[OSError], None],
    ) -> None:
        super().__init__(directory)
        self._loop = loop
        self._on_flushed = on_flushed
        self._on_failed = on_failed
        self._ticket: int | None = None
        """The ticket of the batch in flight."""
        self._kernel_file = ""
        """The file that the kernel is flushing, if any."""
        self._failure: OSError | None = None
        self._closed = self._has_written = False
        self._kernel = AioFsync.open()
        if self._kernel is not None:
            loop.add_reader(self._kernel.eventfd, self._on_eventfd)
        self._work: queue.SimpleQueue[Sequence[DiskOp] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="quorate-flusher", daemon=True)
        self._thread.start()

    # --- ports.Disk (event-loop thread) ---

    def submit(self, ticket: int, ops: Sequence[DiskOp]) -> None:
        """Start a batch without blocking. Raises ValueError for an invalid file name."""
        if self._failure is not None or self._closed:
            return
        assert self._ticket is None, "the previous batch has not been flushed"
        if not self._has_written:
            self._has_written = True
            self._lock.record_holder()
        if len(ops) != 1 or type(ops[0]) is not Write or not self._start_in_kernel(ops[0]):
            for op in ops:
                for name in (op.old, op.new) if isinstance(op, Rename) else (op.name,):
                    validate_name(name)
            self._work.put(ops)
        self._ticket = ticket

    def close(self) -> None:
        """Finish the batch in flight, stop the flusher and unlock the directory. No callback runs afterwards."""
        if self._closed:
            return
        self._closed = True
        if self._kernel is not None:
            self._loop.remove_reader(self._kernel.eventfd)
            if self._kernel_file:
                self._kernel.wait()
            self._kernel.close()
        self._work.put(None)
        self._writer.stop_waiting()
        self._thread.join()
        super().close()

    # --- Flushing (event-loop thread) ---

    def _start_in_kernel(self, write: Write) -> bool:
        """Write to the page cache and start an asynchronous flush. Return False if the thread must do both."""
        if self._kernel is None or len(write.data) > MAX_LOOP_WRITE_BYTES:
            return False
        try:
            descriptor = self._writer.write_if_open(write)
        except OSError as error:
            self._fail(error)
            return True
        if descriptor is None or not self._kernel.start(descriptor):
            return False  # No fsync was attempted, so the thread can safely repeat the write.
        self._kernel_file = write.name
        return True

    def _on_eventfd(self) -> None:
        assert self._kernel is not None
        name = self._kernel_file
        self._kernel_file = ""
        if code := self._kernel.result():
            self._fail(self._writer.wrap_error(OSError(code, os.strerror(code)), "flushing", name))
        else:
            self._complete_flush()

    def _complete_flush(self) -> None:
        ticket = self._ticket
        self._ticket = None
        if ticket is not None and not self._closed:
            self._on_flushed(ticket)

    def _fail(self, error: OSError) -> None:
        if self._failure is None:
            self._failure = error
            self._loop.call_soon(self._on_failed, error)

    # --- Flusher thread ---

    def _run(self) -> None:
        try:
            while (ops := self._work.get()) is not None:
                self._writer.execute(ops)
                self._call_on_loop(self._complete_flush)
        except OSError as error:
            self._call_on_loop(self._fail, error)
        except Exception as error:  # noqa: BLE001 - otherwise the peer would wait forever for the flush
            failure = OSError(errno.EIO, f"the flusher thread failed: {error!r}", str(self._directory))
            self._call_on_loop(self._fail, failure)

    def _call_on_loop(self, callback: Callable[..., None], *values: object) -> None:
        with contextlib.suppress(RuntimeError):  # The event loop is already closed.
            self._loop.call_soon_threadsafe(callback, *values)
