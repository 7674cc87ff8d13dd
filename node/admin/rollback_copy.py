"""The copy of its data that a lone peer keeps when another build of Quorate first starts on its directory.

The peer raises its feature level without an operator, after which the earlier build can no longer read the data.

Invariants:
- There is at most one copy. It gets its name only when it is complete and durable, and before the new build writes.
- Only the peer's own data is copied or replaced. Tokens, task logs and any other files in the directory are not.
- A rollback never changes the copy, so it can be repeated. Until it is complete, no peer starts on the directory.
- The caller of each function that writes holds the lock of the data directory.
"""

import os
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import structlog

from quorate.consensus.islands import offline_log, outbox
from quorate.consensus.protocol.config import MIB
from quorate.consensus.raft.core import identity
from quorate.consensus.storage import snapshot, wal
from quorate.consensus.storage.files import decode_checked
from quorate.conversion.blobs import BLOB_PATTERN
from quorate.errors import QuorateError
from quorate.node.disk import blobs
from quorate.node.history import database
from quorate.node.system.private_files import create_private_directory, restrict_file, write_file
from quorate.platforms import flush_directory, flush_file

DIRECTORY_NAME = "rollback"
_PARTIAL_NAME = "rollback.partial"
_MARKER_NAME = "rollback.unfinished"
_HISTORY_FILES = [database.FILE_NAME + suffix for suffix in ("", "-wal", "-shm")]
_DATA_NAMES = (identity.NAME, outbox.LAST, outbox.SENT, *_HISTORY_FILES)
_DATA_PREFIXES = (wal.PREFIX, snapshot.PREFIX, offline_log.PREFIX, outbox.PREFIX)

log = structlog.get_logger("quorate.peer")


class RollbackError(QuorateError):
    """The copy cannot be made or used, or a rollback is unfinished."""


def find_writer(directory: Path) -> str:
    """Return the build that last opened a data directory or its copy, or "" if it has no valid data."""
    found = decode_checked(identity.MAGIC, _read_identity(directory), identity.DiskIdentity)
    return "" if found is None else found.writer.build


def keep(data: Path, build: str, floor_bytes: int) -> None:
    """Copy the data that another build has written, before `build` changes it. Raises RollbackError.

    `floor_bytes` is the disk space that must remain free for the peer to accept tasks.
    """
    copy = data / DIRECTORY_NAME
    partial = data / _PARTIAL_NAME
    writer = find_writer(data)
    if writer == build or find_writer(copy) == build:  # A return to the copy's build must not destroy that copy.
        return
    if _read_identity(copy) == _read_identity(data):
        return  # An earlier start made the copy. It may have migrated the history before it crashed.
    database.check_format(data / database.FILE_NAME)
    alternative = "free some space, start the previous release, or set `feature_level` to `manual` to keep no copy"
    if missing_bytes := _find_shortage(data, [copy, partial], floor_bytes):
        raise RollbackError(
            f"the upgrade from Quorate {writer} needs {missing_bytes // MIB + 1:,} MiB more free disk space in {data} "
            f"to keep a copy for a rollback; {alternative}"
        )
    try:
        discard(data)
        _copy_data(data, partial)
        partial.rename(copy)
        flush_directory(data)
    except OSError as error:
        shutil.rmtree(partial, ignore_errors=True)
        raise RollbackError(f"cannot keep a copy for a rollback in {copy}: {error}; {alternative}") from error
    log.info("rollback_copy_kept", directory=str(copy), of=writer)


def discard(data: Path) -> None:
    """Delete the copy, and what remains of an incomplete one."""
    copy = data / DIRECTORY_NAME
    partial = data / _PARTIAL_NAME
    with suppress(FileNotFoundError):
        shutil.rmtree(partial)
    if (copy / identity.NAME).exists():
        copy.rename(partial)  # A half-deleted copy must never be taken for a complete one.
        flush_directory(data)
        shutil.rmtree(partial)


@contextmanager
def put_back(data: Path) -> Iterator[None]:
    """Replace the peer's data with the copy. No peer can start until the block has succeeded. Raises RollbackError."""
    copy = data / DIRECTORY_NAME
    replaced = _list_data(data)
    if missing_bytes := _find_shortage(copy, replaced, 0):
        raise RollbackError(f"the rollback needs {missing_bytes // MIB + 1:,} MiB more free disk space in {data}")
    write_file(data / _MARKER_NAME, b"")
    for path in replaced:
        path.unlink()
    _copy_data(copy, data)
    yield
    flush_directory(data)
    (data / _MARKER_NAME).unlink()
    flush_directory(data)


def check_finished(data: Path) -> None:
    """Raise RollbackError if a rollback was interrupted, so that the directory may hold only a part of the data."""
    if os.path.exists(data / _MARKER_NAME):
        raise RollbackError(f"a rollback of {data} was interrupted; run `quorate snapshot rollback` again")


def _read_identity(directory: Path) -> bytes:
    try:
        return (directory / identity.NAME).read_bytes()
    except FileNotFoundError:
        return b""


def _list_data(directory: Path) -> list[Path]:
    files = [path for path in directory.iterdir() if path.name in _DATA_NAMES or path.name.startswith(_DATA_PREFIXES)]
    return sorted([*files, *filter(_is_blob, directory.glob(f"{blobs.DIRECTORY_NAME}/*"))])


def _is_blob(path: Path) -> bool:
    return re.fullmatch(BLOB_PATTERN, path.name) is not None


def _find_shortage(source: Path, replaced: list[Path], floor_bytes: int) -> int:
    """Return the disk space that is missing for a copy of `source`, after the `replaced` paths have been deleted."""
    needed_bytes = sum(path.stat().st_size for path in _list_data(source) if not _is_blob(path))
    deleted = [file.stat() for path in replaced for file in (path, *path.rglob("*")) if file.is_file()]
    freed_bytes = sum(file.st_size for file in deleted if file.st_nlink == 1)
    return max(0, needed_bytes + floor_bytes - freed_bytes - shutil.disk_usage(source).free)


def _copy_data(source: Path, target: Path) -> None:
    create_private_directory(target / blobs.DIRECTORY_NAME)
    for path in _list_data(source):
        _copy_file(path, target / path.relative_to(source))
    flush_directory(target / blobs.DIRECTORY_NAME)
    flush_directory(target)


def _copy_file(source: Path, target: Path) -> None:
    if _is_blob(source):
        with suppress(OSError):  # Some file systems have no hard links.
            os.link(source, target)  # A blob never changes, so both directories can share it.
            return
    shutil.copy2(source, target)
    restrict_file(target)
    with target.open("r+b") as file:
        flush_file(file.fileno())
