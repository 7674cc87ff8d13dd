"""The directory in which a temporary peer keeps its copy of the log, its large values and its task logs.

Invariant: the directory is deleted when the process ends or, if that was killed, when the next worker starts beside it.
"""

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from quorate.node.disk.directory import DirectoryInUseError, DirectoryLock
from quorate.node.system.data_directory import LOCK_NAME

PREFIX = "quorate-worker-"


@contextmanager
def open_scratch_directory(parent: Path | None) -> Iterator[Path]:
    """Create and lock a private directory in `parent`, or among the temporary files. Raises OSError."""
    parent = (parent or Path(tempfile.gettempdir())).absolute()
    parent.mkdir(parents=True, exist_ok=True)
    for lock_file in parent.glob(f"{PREFIX}*/{LOCK_NAME}"):
        _remove_if_abandoned(lock_file)
    directory = Path(tempfile.mkdtemp(prefix=PREFIX, dir=parent))
    lock = DirectoryLock(directory)
    try:
        lock.record_holder()
        yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)
        lock.release()


def _remove_if_abandoned(lock_file: Path) -> None:
    with suppress(OSError, DirectoryInUseError):
        status = lock_file.stat()
        # An empty lock file belongs to a worker that has created it, but may not have locked it yet.
        if status.st_size and status.st_uid == os.geteuid():
            lock = DirectoryLock(lock_file.parent)
            shutil.rmtree(lock_file.parent, ignore_errors=True)
            lock.release()
