"""A fencing guard for files that processes on one host share.

The highest token is stored in `NAME.fence`, next to the guarded file. A writer holds an flock(2) lock on it from the
check until the write is complete.
"""

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from pathlib import Path

from quorate.guards.fence import FenceRejectedError, require_fence
from quorate.platforms import flush_directory, flush_file, require_posix

__all__ = ["fenced", "replace"]

WAIT_S = 10.0
POLL_INTERVAL_S = 0.01
DIGITS = 20
"""The width of the stored fencing token. A fixed width lets one small, atomic disk write replace the whole token."""


@contextmanager
def fenced(path: str | os.PathLike[str], fence: int | None, wait: float | timedelta = WAIT_S) -> Iterator[None]:
    """Check a fencing token, and exclude other guarded writers for the duration of the `with` block.

    Args:
        path: The file or directory to guard.
        fence: The caller's fencing token.
        wait: Seconds to wait for another writer to finish.

    Raises:
        FenceRejectedError: The token is missing or stale.
        TimeoutError: Another writer held the guard for `wait` seconds.
        ValueError: The `.fence` file is corrupt.
        QuorateError: The system is Windows, which lacks flock(2).
    """
    require_posix("Guarding a file")
    number = require_fence(os.fspath(path), fence)
    fence_path = Path(f"{os.fspath(path)}.fence")
    descriptor = os.open(fence_path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o666)
    try:
        _lock(descriptor, fence_path, wait.total_seconds() if isinstance(wait, timedelta) else wait)
        highest = _read_highest(descriptor, fence_path)
        if number < highest:
            raise FenceRejectedError(os.fspath(path), number, highest)
        if number > highest:
            os.pwrite(descriptor, b"%0*d\n" % (DIGITS, number), 0)
            flush_file(descriptor)
        yield
    finally:
        os.close(descriptor)


def replace(path: str | os.PathLike[str], data: bytes, fence: int | None, wait: float | timedelta = WAIT_S) -> None:
    """Check a fencing token, then replace a file atomically and durably.

    Args:
        path: The file to replace.
        data: The new content.
        fence: The caller's fencing token.
        wait: Seconds to wait for another writer to finish.

    Raises:
        FenceRejectedError: The token is missing or stale.
        TimeoutError: Another writer held the guard for `wait` seconds.
        ValueError: The `.fence` file is corrupt.
        QuorateError: The system is Windows, which lacks flock(2).
    """
    target = Path(path)
    new = target.with_name(f"{target.name}.new")
    with fenced(path, fence, wait):
        with new.open("wb") as file:
            if target.exists():
                os.fchmod(file.fileno(), target.stat().st_mode & 0o7777)
            file.write(data)
            file.flush()
            flush_file(file.fileno())
        new.replace(target)
        flush_directory(target.parent)


def _lock(descriptor: int, path: Path, wait_s: float) -> None:
    import fcntl

    deadline = time.monotonic() + wait_s
    while True:
        with suppress(BlockingIOError):
            return fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        if time.monotonic() >= deadline:
            raise TimeoutError(f"{path}: locked by another process for {wait_s:g} s; that process may be frozen")
        time.sleep(POLL_INTERVAL_S)


def _read_highest(descriptor: int, path: Path) -> int:
    content = os.pread(descriptor, DIGITS + 1, 0)
    with suppress(ValueError):
        return int(content or b"0")
    raise ValueError(f"{path}: got {content!r}, expected a fencing token; no other program may write this file")
