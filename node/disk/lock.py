"""An exclusive lock on a data directory.

Invariant: only the lock holder writes to the directory. The kernel releases the lock when the process exits for any
reason, and forked children do not retain it.
"""

import os
from pathlib import Path

from quorate.errors import QuorateError
from quorate.node.system.private_files import open_private
from quorate.platforms import register_at_fork

LOCK_NAME = "lock"

_held: set[int] = set()


def _close_in_child() -> None:
    """Close inherited locks after a fork, so that a child that outlives the peer cannot block a restart."""
    for descriptor in _held:
        os.close(descriptor)
    _held.clear()


register_at_fork(after_in_child=_close_in_child)


class DirectoryInUseError(QuorateError):
    """Another process has locked the data directory."""


class DirectoryLock:
    """An exclusive lock on a directory, held from construction until `release()`."""

    def __init__(self, directory: Path) -> None:
        """Acquire the lock. Raises DirectoryInUseError if it is held, or OSError if the directory is not writable."""
        import fcntl

        self._descriptor = open_private(directory / LOCK_NAME, os.O_RDWR)
        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            holder = os.pread(self._descriptor, 32, 0).decode("ascii", "replace").strip()
            os.close(self._descriptor)
            owner = f"process {holder}" if holder else "another process"
            raise DirectoryInUseError(
                f"data directory {directory} is in use by {owner}; stop that process or use a different directory"
            ) from None
        except OSError:
            os.close(self._descriptor)
            raise
        _held.add(self._descriptor)
        os.ftruncate(self._descriptor, 0)
        os.pwrite(self._descriptor, f"{os.getpid()}\n".encode(), 0)

    def release(self) -> None:
        """Release the lock. The lock file is kept because deleting it would race with other starting processes."""
        if self._descriptor in _held:
            _held.discard(self._descriptor)
            os.close(self._descriptor)
