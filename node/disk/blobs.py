"""Blobs as files in the data directory. The peer and its workers use the same directory.

Invariants:
- A file directly in the directory was complete and flushed before it got its name.
- New blobs wait in `inbox`, so the peer's deletion of a blob never removes a newer write of the same content.
"""

import asyncio
import contextlib
import errno
import os
import re
import shutil
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import IO, TypeVar

from quorate.conversion.blobs import BLOB_PATTERN, BlobHash, BlobId, is_intact, size_of
from quorate.node.system.private_files import create_private_directory, open_private
from quorate.platforms import flush_directory, flush_file

DIRECTORY_NAME = "blobs"
INBOX_NAME = "inbox"
DAMAGED_NAME = "damaged"
SCRUB_POSITION_PATH = "scrub/position"
WRITTEN_SUFFIX = ".written"
"""Follows a task's ID in the name of the file that lists the blobs that its running attempt has written."""
READ_BYTES = 256 * 1024
THREADS = 4
ABANDONED_S = 600.0
"""The age at which a file in the inbox is deleted, unless a running attempt has written it."""
_SHORTAGES = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)
"""The errors that concern the process and say nothing about a file."""

T = TypeVar("T")


class BlobDirectory:
    """Implements `BlobFiles`. A write fails if it would leave less than `floor_bytes` free on the disk."""

    def __init__(self, path: Path, floor_bytes: int = 0) -> None:
        self.path = path
        self._inbox = path / INBOX_NAME
        self._damaged = path / DAMAGED_NAME
        self.floor_bytes = floor_bytes

    def prepare(self) -> None:
        """Create the directory, and delete what an earlier process has left in the inbox."""
        create_private_directory(self.path)
        create_private_directory(self._inbox)
        flush_directory(self.path.parent)
        flush_directory(self.path)  # An earlier process may have died between naming a file and flushing the name.
        self.clear_inbox(0)

    def clear_inbox(self, age_s: float, running: Iterable[str] = ()) -> None:
        """Delete the old files in the inbox, except for those that the attempts of the `running` tasks have written."""
        for name, found_age_s in self.list_unclaimed(running).items():
            if not age_s or found_age_s > age_s:
                self.discard(name)

    def list_unclaimed(self, running: Iterable[str]) -> dict[str, float]:
        """Return the age of each file in the inbox, except for those of the attempts of the `running` tasks."""
        kept = set[str]()
        for task in running:
            with contextlib.suppress(FileNotFoundError):
                kept.update([task + WRITTEN_SUFFIX, *(self._inbox / (task + WRITTEN_SUFFIX)).read_text().split()])
        return {name: age_s for name, age_s in self._scan_inbox() if name not in kept}

    def list_inbox(self) -> list[BlobId]:
        return [name for name, age_s in self._scan_inbox() if age_s < ABANDONED_S and re.fullmatch(BLOB_PATTERN, name)]

    def _scan_inbox(self) -> Iterator[tuple[str, float]]:
        """Yield the name and the age of each file in the inbox."""
        for path in self._inbox.iterdir():
            with contextlib.suppress(FileNotFoundError):
                yield path.name, time.time() - path.stat().st_mtime

    def require_space(self, size_bytes: int) -> None:
        if shutil.disk_usage(self.path).free - size_bytes < self.floor_bytes:
            raise OSError(errno.ENOSPC, "the data disk has no room for a large value; free some space")

    def names(self) -> list[BlobId]:
        return sorted(path.name for path in self.path.iterdir() if re.fullmatch(BLOB_PATTERN, path.name))

    def create(self, namespace: str) -> "_Writer":
        return _Writer(self._inbox, namespace, self.require_space)

    def write(self, namespace: str, data: bytes) -> BlobId:
        writer = self.create(namespace)
        try:
            writer.write(data)
            return writer.finish()
        except BaseException:
            writer.abort()
            raise

    def read(self, blob: BlobId, offset: int = 0, size: int = -1) -> bytes:
        # The peer can move the file out of the inbox between two attempts to open it.
        for directory in (self.path, self._inbox, self.path):
            with contextlib.suppress(FileNotFoundError), (directory / blob).open("rb") as file:
                file.seek(offset)
                return file.read(size)
        raise FileNotFoundError(errno.ENOENT, "this peer has no copy of the large value", blob)

    def verify(self, blob: BlobId) -> bool:
        return _verify_file(blob, self.path / blob)

    def set_aside(self, blob: BlobId) -> None:
        if self.path.parent.exists() and not self._inbox.exists():
            self.prepare()  # The whole directory was deleted, and the repair needs it.
        if os.path.lexists(self.path / blob):
            create_private_directory(self._damaged)
            (self.path / blob).replace(self._damaged / blob)

    def list_damaged(self) -> list[BlobId]:
        return sorted(path.name for path in self._damaged.glob("*") if re.fullmatch(BLOB_PATTERN, path.name))

    def recover(self, blob: BlobId) -> bool:
        for path in (self.path / blob, self._damaged / blob):
            if _verify_file(blob, path):
                with path.open("r+b") as file:
                    self._publish(blob, file, path)
                return True
        return False

    def remove_damaged(self, blob: BlobId) -> None:
        path = self._damaged / blob
        if path.is_dir():
            path.rmdir()
        else:
            path.unlink(missing_ok=True)

    def load_scrub_position(self) -> str:
        try:
            return (self.path / SCRUB_POSITION_PATH).read_text("ascii")
        except (OSError, UnicodeError):
            return ""

    def save_scrub_position(self, blob: BlobId) -> None:
        path = self.path / SCRUB_POSITION_PATH
        create_private_directory(path.parent)
        written = path.with_suffix(".partial")
        with open(written, "wb", buffering=0, opener=open_private) as file:
            file.write(blob.encode())
            flush_file(file.fileno())
        written.replace(path)

    def adopt(self, blob: BlobId) -> bool:
        # Another writer can replace the file in the inbox at any time, with one that is not flushed.
        claimed = self._inbox / f"{blob}.adopted"
        try:
            (self._inbox / blob).rename(claimed)
        except FileNotFoundError:
            return False
        with claimed.open("r+b") as file:
            self._publish(blob, file, claimed)
        return True

    def receive(self, blob: BlobId, offset: int, data: bytes) -> bool:
        path = self._inbox / f"{blob}.partial"
        self.require_space(size_of(blob) - offset)
        with open(path, "r+b" if offset else "w+b", opener=open_private) as file:
            file.seek(offset)
            file.write(data)
            if offset + len(data) < size_of(blob):
                return True
            file.seek(0)
            if not _is_intact(blob, file):
                path.unlink()
                return False
            self._publish(blob, file, path)
        return True

    def _publish(self, blob: BlobId, file: IO[bytes], path: Path) -> None:
        flush_file(file.fileno())
        path.replace(self.path / blob)
        flush_directory(self.path)

    def remove(self, blob: BlobId) -> None:
        (self.path / blob).unlink(missing_ok=True)

    def discard(self, blob: BlobId) -> None:
        (self._inbox / blob).unlink(missing_ok=True)


class AttemptFiles:
    """Gives one attempt access to the blobs, and keeps those that it writes for as long as it runs."""

    __slots__ = ("_directory", "_has_written", "_task")

    def __init__(self, directory: BlobDirectory, task: str) -> None:
        self._directory = directory
        self._task = task
        self._has_written = False

    def read(self, blob: BlobId, offset: int = 0, size: int = -1) -> bytes:
        return self._directory.read(blob, offset, size)

    def write(self, namespace: str, data: bytes) -> BlobId:
        blob = self._directory.write(namespace, data)
        self._has_written = True
        with open(self._directory.path / INBOX_NAME / (self._task + WRITTEN_SUFFIX), "a", opener=open_private) as file:
            file.write(blob + "\n")
        return blob

    def close(self) -> None:
        if self._has_written:
            with contextlib.suppress(OSError):
                self._directory.discard(self._task + WRITTEN_SUFFIX)


def _verify_file(blob: BlobId, path: Path) -> bool:
    try:
        if path.stat().st_size != size_of(blob):
            return False
        with path.open("rb") as file:
            if hasattr(os, "posix_fadvise"):  # The page cache would hide damage on the disk.
                with contextlib.suppress(OSError):
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            return _is_intact(blob, file)
    except OSError as error:
        if error.errno in _SHORTAGES:
            raise
        return False


def _is_intact(blob: BlobId, file: IO[bytes]) -> bool:
    return is_intact(blob, iter(partial(file.read, READ_BYTES), b""))


class _Writer:
    def __init__(self, inbox: Path, namespace: str, require_space: Callable[[int], None]) -> None:
        self._path = inbox / f"{os.urandom(16).hex()}.partial"
        self._file = open(self._path, "xb", opener=open_private)  # noqa: SIM115 - `finish` or `abort` closes it
        self._hash = BlobHash(namespace)
        self._require_space = require_space

    def write(self, chunk: bytes) -> None:
        self._require_space(len(chunk))
        self._hash.update(chunk)
        self._file.write(chunk)

    def finish(self) -> BlobId:
        self._file.close()
        return self._path.replace(self._path.with_name(self._hash.blob)).name

    def abort(self) -> None:
        self._path.unlink(missing_ok=True)
        with contextlib.suppress(OSError):
            self._file.close()


class ThreadedBlobs:
    """Implements `BlobPort` with a thread pool. `wake` schedules a step of the peer."""

    def __init__(self, files: BlobDirectory, loop: asyncio.AbstractEventLoop, wake: Callable[[], None]) -> None:
        self.files = files
        self._loop = loop
        self._wake = wake
        self._threads = ThreadPoolExecutor(THREADS, "quorate-blobs")
        self._is_closed = False

    def run(self, job: Callable[[], T], done: Callable[[T | OSError], object]) -> None:
        def deliver(result: T | OSError) -> None:
            if not self._is_closed:
                self._wake()
                done(result)

        def work() -> None:
            try:
                self._loop.call_soon_threadsafe(deliver, job())
            except OSError as error:
                self._loop.call_soon_threadsafe(deliver, error)

        if not self._is_closed:
            self._threads.submit(work)

    def close(self) -> None:
        self._is_closed = True
        self._threads.shutdown(wait=False, cancel_futures=True)
