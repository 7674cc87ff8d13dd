"""Synchronous access to the data directory of a stopped peer, for recovery and restore commands.

Invariant: the directory is locked so that no peer can start in it, and all writes are durable when `execute` returns.
"""

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import assert_never

from quorate.consensus.protocol.ports import Create, DiskOp, Remove, Rename, Sync, Write
from quorate.node.disk.directory import LOCK_NAME, DirectoryLock
from quorate.node.system.private_files import open_private, prepare_data_directory
from quorate.platforms import flush_directory, flush_file, require_posix


class OfflineDirectory:
    """The read methods of `ports.Disk`, plus a blocking `execute` for writes."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def names(self) -> list[str]:
        return sorted(entry.name for entry in self._directory.iterdir() if entry.is_file() and entry.name != LOCK_NAME)

    def read(self, name: str) -> bytes:
        return (self._directory / name).read_bytes()

    def read_at(self, name: str, offset: int, size: int) -> bytes:
        with (self._directory / name).open("rb") as file:
            file.seek(offset)
            return file.read(size)

    def submit(self, ticket: int, ops: Sequence[DiskOp]) -> None:
        raise AssertionError(
            "a stopped peer's data directory does not support asynchronous writes; call execute() "
            f"instead of submit() (batch {ticket} with {len(ops)} operations)"
        )

    def free_bytes(self) -> int:
        space = os.statvfs(self._directory)
        return space.f_bavail * space.f_frsize

    def execute(self, ops: Sequence[DiskOp]) -> None:
        """Execute the operations in order and sync the directory. Raises OSError on failure."""
        for op in ops:
            self._execute_op(op)
        flush_directory(self._directory)

    def _execute_op(self, op: DiskOp) -> None:
        match op:
            case Create():
                with open(self._directory / op.name, "wb", opener=open_private) as file:
                    file.truncate(op.size)
            case Write():
                with open(self._directory / op.name, "r+b", opener=open_private) as file:
                    file.seek(op.offset)
                    file.write(op.data)
            case Sync():
                with (self._directory / op.name).open("r+b") as file:
                    flush_file(file.fileno())
            case Rename():
                (self._directory / op.old).replace(self._directory / op.new)
            case Remove():
                (self._directory / op.name).unlink(missing_ok=True)
            case _:
                assert_never(op)


@contextmanager
def open_offline(directory: Path) -> Iterator[OfflineDirectory]:
    """Lock a data directory, creating it if necessary.

    Raises:
        DirectoryInUseError: A running peer holds the directory.
        OSError: The directory cannot be created or locked.
    """
    require_posix("Using a data directory")
    prepare_data_directory(directory)
    lock = DirectoryLock(directory)
    try:
        yield OfflineDirectory(directory)
    finally:
        lock.release()
