"""Decide whether a process that has imported the application may fork, and separate each fork from it.

A fork has only the thread that made it, and shares every open file with its parent. A lock of another thread would stay
locked in all workers, and their requests and responses would be mixed on a shared connection.

Invariant: no library is imported that the application has not imported.
"""

import contextlib
import gc
import os
import random
import signal
import stat
import sys
import threading
import time
import warnings
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from quorate.platforms import query_psutil

FORK_PROBLEM = "the imports have left {}, so each worker must import the modules again"
FORK_ADVICE = "move that setup to an `on_worker_start` hook, or set `workers.start_method` to `spawn`"
THREAD_EXIT_WAIT_S = 0.1
"""A thread that has been joined can remain in `/proc` for a moment."""


def supports_forks() -> bool:
    """Return whether the system can show that a fork is safe. On macOS, even system libraries make it unsafe."""
    return os.path.isdir("/proc/self/task")


class ForkGuard:
    """Compares a process with its state before the imports, which is when the guard must be created."""

    def __init__(self) -> None:
        self._known_files = _list_open_files().items()
        self._generators: list[Any] = []
        self._files_to_reopen: list[int] = []

    def prepare(self) -> str:
        """Close the idle database connections. Return what the imports have left that prevents forks, or ""."""
        gc.unfreeze()  # An application that freezes its objects would hide them from `_find_instances`.
        _close_django_connections()
        for engine in _find_instances("sqlalchemy.engine", "Engine"):
            _close_sqlalchemy_connections(engine)
        gc.collect()
        if obstacle := next(self._find_obstacles(), ""):
            return obstacle
        self._generators = [*_find_instances("random", "Random"), *_find_instances("numpy.random", "BitGenerator")]
        self._files_to_reopen = list(filter(_is_readable_file, self._list_new_files()))
        return ""

    def reset_after_fork(self) -> None:
        """Give a forked worker its own random state, and its own position in each file that it can read."""
        for generator in self._generators:
            if isinstance(generator, random.Random):
                generator.seed()
            else:
                generator.state = type(generator)().state
        if (torch := sys.modules.get("torch")) is not None:
            torch.default_generator.seed()
        for descriptor in self._files_to_reopen:
            _reopen(descriptor)

    def _list_new_files(self) -> dict[int, str]:
        return dict(sorted(_list_open_files().items() - self._known_files))

    def _find_obstacles(self) -> Iterator[str]:
        monkey = sys.modules.get("gevent.monkey")
        if monkey is not None and monkey.is_anything_patched():
            yield "gevent's patches of the standard library"
        for thread in threading.enumerate():
            if thread is not threading.main_thread():
                yield f"the thread {thread.name!r}"
        for connection in _find_instances("sqlite3", "Connection"):
            if path := _find_sqlite_path(connection):
                yield f"a connection to the SQLite database {path}"
        for descriptor, target in self._list_new_files().items():
            if target.startswith("socket:"):
                yield _describe_socket(descriptor)
            elif target.startswith(("pipe:", "anon_inode:")):
                yield f"an open {target}"
        for name in _list_surviving_threads():
            yield f"the native thread {name!r}"


def _find_instances(module: str, name: str) -> list[Any]:
    """Return the instances of a class, or none if its module has not been imported."""
    cls = getattr(sys.modules.get(module), name, None)
    # `isinstance` would evaluate lazy proxy objects, such as Django's settings.
    return [] if cls is None else [each for each in gc.get_objects() if issubclass(type(each), cls)]


# --- Database connections ---


def _close_django_connections() -> None:
    connections = getattr(sys.modules.get("django.db"), "connections", None)
    if connections is None or not sys.modules["django.conf"].settings.configured:
        return
    for connection in connections.all(initialized_only=True):
        connection.close()
        if hasattr(connection, "close_pool"):
            connection.close_pool()


def _close_sqlalchemy_connections(engine: Any) -> None:
    # An in-memory database would end with its connection, and an async connection needs its event loop to close.
    is_in_memory = engine.url.database in (None, "", ":memory:") or engine.url.query.get("mode") == "memory"
    if not (engine.name == "sqlite" and is_in_memory) and not engine.dialect.is_async:
        engine.dispose()


def _find_sqlite_path(connection: Any) -> str:
    """Return the file of an SQLite connection, or "" if it is closed or in memory."""
    with contextlib.suppress(sys.modules["sqlite3"].Error):
        cursor = connection.cursor()
        cursor.row_factory = None
        return str(cursor.execute("PRAGMA database_list").fetchone()[2])
    return ""


# --- Open files ---


def _list_open_files() -> dict[int, str]:
    """Return the path or the description of each file descriptor."""
    files = {}
    for link in list(Path("/proc/self/fd").iterdir()):
        with contextlib.suppress(OSError):  # The listing includes the descriptor that was used to read it.
            files[int(link.name)] = str(link.readlink())
    return files


def _describe_socket(descriptor: int) -> str:
    connections: list[Any] = query_psutil(lambda psutil: psutil.Process().net_connections(), [])
    remote = next((each.raddr for each in connections if each.fd == descriptor), None)
    return f"a connection to {remote.ip}:{remote.port}" if remote else "an open socket"


def _is_readable_file(descriptor: int) -> bool:
    """Return whether workers could disturb each other's reads. A log file, which they only write, stays shared."""
    return stat.S_ISREG(os.fstat(descriptor).st_mode) and _read_flags(descriptor) & os.O_ACCMODE != os.O_WRONLY


def _read_flags(descriptor: int) -> int:
    import fcntl

    return fcntl.fcntl(descriptor, fcntl.F_GETFL)


def _reopen(descriptor: int) -> None:
    copy = os.open(f"/proc/self/fd/{descriptor}", _read_flags(descriptor) & (os.O_ACCMODE | os.O_APPEND))
    os.lseek(copy, os.lseek(descriptor, 0, os.SEEK_CUR), os.SEEK_SET)
    os.dup2(copy, descriptor, inheritable=os.get_inheritable(descriptor))
    os.close(copy)


# --- Native threads ---


def _list_surviving_threads() -> list[str]:
    """Return the names of the other threads after a trial fork. OpenBLAS, which numpy uses, ends its threads then."""
    with warnings.catch_warnings(action="ignore"):  # Since Python 3.12, a fork warns of the threads.
        child = os.fork()
    if child == 0:
        os._exit(0)
    os.kill(child, signal.SIGKILL)  # Its fork hooks may be waiting for a lock of one of the threads.
    os.waitpid(child, 0)
    deadline = time.monotonic() + THREAD_EXIT_WAIT_S
    while (names := _list_other_threads()) and time.monotonic() < deadline:
        time.sleep(0.005)
    return names


def _list_other_threads() -> list[str]:
    names = []
    for task in Path("/proc/self/task").iterdir():
        if int(task.name) != os.getpid():
            with contextlib.suppress(OSError):  # The thread has ended.
                names.append((task / "comm").read_text(errors="replace").strip())
    return names
