"""Execute batches of disk operations durably.

Invariants:
- When `execute` returns, all of its operations are durable. If it raises, the state on disk is unknown and the writer
  must not be used again.
- A write fails if its file or the directory is no longer at its path, because the next start would not find the data.
"""

import errno
import os
import threading
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import structlog

from quorate.consensus.protocol.ports import Create, DiskOp, Remove, Rename, Sync, Write
from quorate.node.disk.displacement import require_in_place
from quorate.node.system.open_files import EXHAUSTED_ERRNOS, open_file_limit
from quorate.node.system.private_files import open_private
from quorate.platforms import flush_file

MAX_OPEN_FILES = 16
"""Files that stay open between batches. They count towards `open_files.STORAGE_FILES`."""
DESCRIPTOR_RETRY_S = 0.05

log = structlog.get_logger(__name__)

_ZEROS = bytes(1024 * 1024)


class DirectoryWriter:
    """Executes batches in a directory and syncs them. This class is not thread-safe."""

    def __init__(self, directory: Path, known: set[str]) -> None:
        self._directory = directory
        self._known = known
        """Names of the existing files. Opening any other name creates a file, so the directory then needs an fsync."""
        self._open: OrderedDict[str, int] = OrderedDict()
        self._locations: dict[int, tuple[str, os.stat_result]] = {}
        """The path and the identity of each open file, by descriptor."""
        self._dirty: dict[str, None] = {}
        self._directory_dirty = False
        self._directory_descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
        self._stopping = threading.Event()

    def execute(self, ops: Sequence[DiskOp]) -> None:
        """Execute and sync a batch. Raises an OSError that names the file and the operation."""
        require_in_place(self._directory, os.fstat(self._directory_descriptor))
        for op in ops:
            self._execute_op(op)
        for name in list(self._dirty):
            self._sync(name)
        self._sync_directory()
        while len(self._open) > MAX_OPEN_FILES:
            self._close_file(next(iter(self._open)))

    def stop_waiting(self) -> None:
        """Make `execute` fail instead of waiting for a file descriptor. Any thread may call this."""
        self._stopping.set()

    def close(self) -> None:
        for descriptor in (*self._open.values(), self._directory_descriptor):
            os.close(descriptor)
        self._open.clear()

    def write_if_open(self, write: Write) -> int | None:
        """Write without fsync and return the descriptor for the caller to flush, or None if the file is not open."""
        descriptor = self._open.get(write.name)
        if descriptor is not None:
            self._write(write.name, write.offset, write.data)
            require_in_place(*self._locations[descriptor])
            del self._dirty[write.name]
        return descriptor

    def _execute_op(self, op: DiskOp) -> None:
        match op:
            case Write(name, offset, data):
                self._write(name, offset, data)
            case Sync(name):
                self._sync(name)
                self._sync_directory()
            case Create(name, size):
                self._create(name, size)
            case Rename(old, new):
                self._rename(old, new)
            case Remove(name):
                self._remove(name)

    def _write(self, name: str, offset: int, data: bytes) -> None:
        descriptor = self._descriptor(name)
        self._dirty[name] = None
        with self._explain_errors("writing", name):
            while data:
                written = os.pwrite(descriptor, data, offset)
                if written == 0:
                    raise OSError(errno.EIO, "the write system call made no progress: no bytes were written")
                offset += written
                data = data[written:]

    def _create(self, name: str, size: int) -> None:
        """Preallocate a file by writing zeros, so that later flushes need no metadata update."""
        self._close_file(name)
        self._open_file(name, os.O_TRUNC)
        for offset in range(0, size, len(_ZEROS)):
            self._write(name, offset, _ZEROS[: size - offset])
        self._dirty[name] = None

    def _rename(self, old: str, new: str) -> None:
        self._sync(old)  # The data must be durable before the new name refers to it.
        with self._explain_errors(f"renaming to {new}", old):
            os.rename(self._directory / old, self._directory / new)
        self._close_file(new)
        if old in self._open:
            self._add_open(new, self._open.pop(old))
        self._known.discard(old)
        self._known.add(new)
        self._directory_dirty = True
        self._sync_directory()

    def _remove(self, name: str) -> None:
        self._close_file(name)
        self._known.discard(name)
        with self._explain_errors("removing", name), suppress(FileNotFoundError):
            os.unlink(self._directory / name)
            self._directory_dirty = True

    def _sync(self, name: str) -> None:
        if name in self._dirty:
            with self._explain_errors("flushing", name):
                flush_file(descriptor := self._descriptor(name), data_only=True)
            require_in_place(*self._locations[descriptor])
            del self._dirty[name]

    def _sync_directory(self) -> None:
        if self._directory_dirty:
            with self._explain_errors("flushing", "."):
                flush_file(self._directory_descriptor)
            self._directory_dirty = False

    def _descriptor(self, name: str) -> int:
        descriptor = self._open.get(name)
        if descriptor is None:
            if name in self._known:  # Opening a deleted file would create one that lacks the earlier writes.
                with self._explain_errors("opening", name):
                    os.stat(self._directory / name)
            return self._open_file(name, 0)
        self._open.move_to_end(name)
        return descriptor

    def _open_file(self, name: str, flags: int) -> int:
        descriptor = self._wait_for_open(name, os.O_RDWR | flags)
        self._add_open(name, descriptor)
        if name not in self._known:
            self._known.add(name)
            self._directory_dirty = True
        return descriptor

    def _add_open(self, name: str, descriptor: int) -> None:
        self._open[name] = descriptor
        self._locations[descriptor] = str(self._directory / name), os.fstat(descriptor)

    def _wait_for_open(self, name: str, flags: int) -> int:
        """Open a file. If the process has no descriptor left, reuse one of this writer's or wait for one."""
        is_reported = False
        while True:
            try:
                return open_private(self._directory / name, flags)
            except OSError as error:
                if error.errno not in EXHAUSTED_ERRNOS:
                    raise self.wrap_error(error, "opening", name) from error
                if self._free_descriptor():
                    continue
                if not is_reported:
                    is_reported = True
                    log.warning("disk.waiting_for_descriptor", file=name, hint="raise the open-file limit")
                if self._stopping.wait(DESCRIPTOR_RETRY_S):
                    raise self.wrap_error(error, "opening", name) from error

    def _free_descriptor(self) -> bool:
        """Close the least recently used file whose descriptor could be reused. Return False if there is none."""
        limit = open_file_limit()
        oldest = next((name for name, descriptor in self._open.items() if descriptor < limit), None)
        if oldest is not None:
            self._sync(oldest)
            self._close_file(oldest)
        return oldest is not None

    def _close_file(self, name: str) -> None:
        self._dirty.pop(name, None)
        descriptor = self._open.pop(name, None)
        if descriptor is not None:
            del self._locations[descriptor]
            os.close(descriptor)

    @contextmanager
    def _explain_errors(self, action: str, name: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise self.wrap_error(error, action, name) from error

    def wrap_error(self, error: OSError, action: str, name: str) -> OSError:
        reason = error.strerror or str(error)
        hint = "; free some space and start the peer again" if error.errno in (errno.ENOSPC, errno.EDQUOT) else ""
        return OSError(error.errno, f"{action} failed: {reason}{hint}", str(self._directory / name))
