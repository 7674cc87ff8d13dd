"""A data folder while no peer has it: for operators' commands that read or make one.

Law: it is locked as by a peer, so that no peer starts in it meanwhile; what was carried out is durable on return.
"""

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import assert_never

from quorate.consensus.protocol.ports import Create, DiskOp, Remove, Rename, Sync, Write
from quorate.node.disk.lock import LOCK_NAME, DirectoryLock


class OfflineDirectory:
    """`ports.Disk`, as far as it reads, and `carry_out`."""

    def __init__(self, folder: Path) -> None:
        self._directory = folder

    def names(self) -> list[str]:
        return sorted(entry.name for entry in self._directory.iterdir() if entry.is_file() and entry.name != LOCK_NAME)

    def read(self, name: str) -> bytes:
        return (self._directory / name).read_bytes()

    def read_at(self, name: str, offset: int, size: int) -> bytes:
        with (self._directory / name).open("rb") as file:
            file.seek(offset)
            return file.read(size)

    def submit(self, ticket: int, ops: Sequence[DiskOp]) -> None:
        raise AssertionError(f"a folder at rest flushes nothing behind anybody's back: {ticket}, {len(ops)} operations")

    def free_bytes(self) -> int:
        space = os.statvfs(self._directory)
        return space.f_bavail * space.f_frsize

    def execute(self, ops: Sequence[DiskOp]) -> None:
        """In order. Raises OSError."""
        for op in ops:
            self._execute_op(op)
        folder = os.open(self._directory, os.O_RDONLY)
        try:
            os.fsync(folder)
        finally:
            os.close(folder)

    def _execute_op(self, op: DiskOp) -> None:
        match op:
            case Create():
                with (self._directory / op.name).open("wb") as file:
                    file.truncate(op.size)
            case Write():
                path = self._directory / op.name
                with path.open("r+b" if path.exists() else "wb") as file:
                    file.seek(op.offset)
                    file.write(op.data)
            case Sync():
                with (self._directory / op.name).open("r+b") as file:
                    os.fsync(file.fileno())
            case Rename():
                (self._directory / op.old).replace(self._directory / op.new)
            case Remove():
                (self._directory / op.name).unlink(missing_ok=True)
            case _:
                assert_never(op)


@contextmanager
def open_offline(folder: Path) -> Iterator[OfflineDirectory]:
    """Made if it is missing. Raises FolderInUseError while a peer has it, OSError."""
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    lock = DirectoryLock(folder)
    try:
        yield OfflineDirectory(folder)
    finally:
        lock.release()
