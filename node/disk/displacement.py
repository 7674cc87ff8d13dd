"""Detect that a file which the peer holds open was deleted, moved or replaced.

The system keeps accepting writes and flushes for such a file, but the next start of the peer would not find them.
"""

import errno
import os
from contextlib import suppress
from pathlib import Path


def require_in_place(path: str | Path, opened: os.stat_result) -> None:
    """Raise an `OSError` unless `path` still names the file or directory that `opened` describes."""
    with suppress(FileNotFoundError, NotADirectoryError):
        if os.path.samestat(os.stat(path), opened):
            return
    reason = "deleted, moved or replaced while the peer was using it; stop a peer before you change its data directory"
    raise OSError(errno.ESTALE, reason, str(path))
