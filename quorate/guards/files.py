"""A guard for files on a disk that processes of one machine share.

Law: the highest fence stands in a file beside the guarded one (`NAME.fence`), and whoever writes holds that file's lock
(flock(2)) from the comparison to the end of the work.
"""

import fcntl
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from quorate.guards.fence import FenceRejectedError, require_fence

WAIT_S = 10.0
POLL_INTERVAL_S = 0.01
DIGITS = 20
"""Always as many, so that a number is replaced by one write within one sector, which no crash divides."""


@contextmanager
def fenced(path: str | os.PathLike[str], fence: int | None, wait: float = WAIT_S) -> Iterator[None]:
    """Within the block nobody else who asks is at work on `path`, which may be a folder as well.

    Raises Stale; TimeoutError if another process was at work for `wait` seconds: it may be frozen; ValueError if the
    fence file holds something else.
    """
    number = require_fence(os.fspath(path), fence)
    beside = Path(f"{os.fspath(path)}.fence")
    descriptor = os.open(beside, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o666)
    try:
        _lock(descriptor, beside, wait)
        highest = _read_highest(descriptor, beside)
        if number < highest:
            raise FenceRejectedError(os.fspath(path), number, highest)
        if number > highest:
            os.pwrite(descriptor, b"%0*d\n" % (DIGITS, number), 0)
            os.fsync(descriptor)
        yield
    finally:
        os.close(descriptor)


def replace(path: str | os.PathLike[str], data: bytes, fence: int | None, wait: float = WAIT_S) -> None:
    """The file has the old contents or the new, whole and on disk, whenever the machine stops. Raises as `admitted`."""
    target = Path(path)
    new = target.with_name(f"{target.name}.new")
    with fenced(path, fence, wait):
        with new.open("wb") as file:
            if target.exists():
                os.fchmod(file.fileno(), target.stat().st_mode & 0o7777)
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        new.replace(target)
        _fsync_directory(target.parent)


def _lock(descriptor: int, path: Path, wait_s: float) -> None:
    deadline = time.monotonic() + wait_s
    while True:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            if time.monotonic() >= deadline:
                raise TimeoutError(f"{path}: locked by another process for {wait_s:g} s; is it frozen?") from None
            time.sleep(POLL_INTERVAL_S)
        else:
            return


def _read_highest(descriptor: int, path: Path) -> int:
    held = os.pread(descriptor, DIGITS + 1, 0)
    try:
        return int(held or b"0")
    except ValueError:
        raise ValueError(f"{path}: got {held!r}, expected the highest fence so far; who else writes it?") from None


def _fsync_directory(folder: Path) -> None:
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
