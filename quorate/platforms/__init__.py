"""The operating system features that differ between Linux, macOS and Windows.

Invariants:
- Every module of Quorate can be imported on all three systems.
- Code tests for the feature that it needs, never for the name of the system.
"""

import contextlib
import errno
import os
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, TypeVar

from quorate.errors import QuorateError

try:
    import fcntl
except ImportError:
    fcntl = None  # type: ignore[assignment]

T = TypeVar("T")

IS_POSIX = fcntl is not None
"""Whether the system has the file locks, process groups and signals that a peer needs."""

# On macOS, CLOCK_MONOTONIC advances during suspend. So does `time.monotonic` on Windows, which has neither clock.
_BOOT_CLOCK: int | None = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))


class UnsupportedPlatformError(QuorateError):
    """The operating system lacks a feature that the operation needs."""


def require_posix(action: str = "Running a peer") -> None:
    """Raise `UnsupportedPlatformError` unless `IS_POSIX` is true."""
    if not IS_POSIX:
        raise UnsupportedPlatformError(
            f"{action} requires Linux or macOS. On Windows, use WSL or a Linux container for this. The client and the "
            "`cluster` test fixture work on every system."
        )


def require_linux(action: str, alternative: str) -> None:
    """Raise `UnsupportedPlatformError` unless the system can find and adopt all descendants of a process."""
    import ctypes

    if not (IS_POSIX and hasattr(ctypes.pythonapi, "prctl") and os.path.exists("/proc/self/stat")):
        raise UnsupportedPlatformError(f"{action} requires Linux. Use a Linux container, or {alternative}.")


boottime_s: Callable[[], float] = time.monotonic if _BOOT_CLOCK is None else partial(time.clock_gettime, _BOOT_CLOCK)
"""Returns monotonic seconds that include the time for which the host was suspended."""


def register_at_fork(**callbacks: Callable[[], object]) -> None:
    """Call `os.register_at_fork` if processes can fork."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(**callbacks)


LAZY_IMPORT_LOCK = threading.RLock()
"""Makes a fork wait for an import in another thread. The child would otherwise wait forever for that module."""


def _release_import_lock() -> None:
    with contextlib.suppress(RuntimeError):  # uWSGI runs only the hooks that follow a fork.
        LAZY_IMPORT_LOCK.release()


FORK_DELAY_S = 2.0
"""The longest wait of a fork for `delay_forks`. A slower block is waiting for the network, and holds no lock then."""
_delaying_threads: dict[object, int] = {}


@contextlib.contextmanager
def delay_forks() -> Iterator[None]:
    """Make a fork in another thread wait for a block whose native locks would stay held in the child."""
    block = object()
    with LAZY_IMPORT_LOCK:  # A fork that has begun holds this lock.
        _delaying_threads[block] = threading.get_native_id()
    try:
        yield
    finally:
        _delaying_threads.pop(block, None)


def _prepare_fork() -> None:
    LAZY_IMPORT_LOCK.acquire()
    deadline = time.monotonic() + FORK_DELAY_S
    # A greenlet of this thread cannot be in native code.
    while set(_delaying_threads.values()) - {threading.get_native_id()} and time.monotonic() < deadline:
        time.sleep(0.001)


register_at_fork(before=_prepare_fork, after_in_parent=_release_import_lock, after_in_child=_release_import_lock)
register_at_fork(after_in_child=_delaying_threads.clear)


def flush_file(descriptor: int, *, data_only: bool = False) -> None:
    """Make a file or directory durable. With `data_only`, metadata that a later read does not need may be omitted."""
    if hasattr(fcntl, "F_FULLFSYNC"):
        # On macOS, fsync leaves the data in the drive's cache. Network file systems do not support the full flush.
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            if error.errno not in (errno.ENOTSUP, errno.EINVAL, errno.ENOTTY):
                raise
        else:
            return
    if data_only and hasattr(os, "fdatasync"):
        os.fdatasync(descriptor)
    else:
        os.fsync(descriptor)


def flush_directory(path: str | os.PathLike[str]) -> None:
    """Make a directory's entries durable. Windows cannot open directories, so nothing happens there."""
    if hasattr(os, "O_DIRECTORY"):
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            flush_file(descriptor)
        finally:
            os.close(descriptor)


def query_psutil(query: Callable[[Any], T], default: T) -> T:
    """Call `query` with the psutil module, or return `default` if the information is unavailable."""
    try:
        import psutil

        return query(psutil)
    except Exception:  # noqa: BLE001 - the process may have exited, /proc may be hidden, or no descriptor may be free
        return default
