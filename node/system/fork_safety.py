"""Decide whether a process that has imported the application may fork, and separate each fork from it.

A fork has only the thread that made it, and shares every open file with its parent. A lock of another thread would stay
locked in all workers, and their requests and responses would be mixed on a shared connection.

Invariant: no library is imported that the application has not imported.
"""

import atexit
import contextlib
import gc
import io
import logging
import os
import random
import signal
import socket
import stat
import sys
import threading
import time
import warnings
from collections.abc import Iterable, Iterator
from logging.handlers import BaseRotatingHandler, MemoryHandler, SysLogHandler
from pathlib import Path
from typing import Any, NamedTuple

from quorate.node.system.log_files import close_if_replaced

FORK_PROBLEM = "the imports have left {}, so each worker must import the modules again"
FORK_ADVICE = "move that setup to an `on_worker_start` hook, or set `workers.start_method` to `spawn`"
THREAD_EXIT_WAIT_S = 0.5
"""A thread that has been joined can remain in `/proc` for a moment, and a new one may not have its name yet."""
HARMLESS_THREADS = frozenset({"jemalloc_bg_thd", "polars-ooc-clea"})
"""The housekeeping threads that an import of pyarrow or Polars starts. Both libraries work in a fork without them."""
GEVENT_PATCHES = "gevent's patches of the standard library"

Resource = int | tuple[int, str] | str
"""The ID of a thread, a file descriptor with its target, or `GEVENT_PATCHES`."""


class Obstacle(NamedTuple):
    """Something that prevents forks."""

    description: str
    """Continues the sentence "the imports have left"."""
    resource: Resource


def supports_forks() -> bool:
    """Return whether the system can show that a fork is safe. On macOS, even system libraries make it unsafe."""
    return os.path.isdir("/proc/self/task")


def list_resources() -> list[Resource]:
    """Return everything in this process that an `Obstacle` can refer to."""
    patches = [GEVENT_PATCHES] if _is_patched_by_gevent() else []
    return [*map(int, os.listdir("/proc/self/task")), *_list_open_files().items(), *patches]


class ForkGuard:
    """Compares a process with its state before the imports, which is when the guard must be created."""

    def __init__(self) -> None:
        self._known_files = _list_open_files()
        self._generators: list[Any] = []
        self._files_to_reopen: dict[int, int] = {}
        """The flags with which each worker opens a descriptor's file again."""
        self._writers: list[Any] = []
        """The file objects that buffer what is written to them."""
        self._log_handlers: list[logging.FileHandler] = []

    def prepare(self) -> str:
        """Close idle connections and flush buffers. Return the first thing that still prevents forks, or ""."""
        gc.unfreeze()  # An application that freezes its objects would hide them from `_find_instances`.
        for handler in _find_instances("logging", "Handler"):
            self._prepare_log_handler(handler)
        _close_django_connections()
        for engine in _find_instances("sqlalchemy.engine", "Engine"):
            _close_sqlalchemy_connections(engine)
        for pool in _find_instances("redis", "ConnectionPool"):
            with contextlib.suppress(TypeError):  # In older releases, a blocking pool cannot spare those in use.
                pool.disconnect(inuse_connections=False)
        gc.collect()
        if obstacle := next(self.find_obstacles(), None):
            return obstacle.description
        self._generators = [*_find_instances("random", "Random"), *_find_instances("numpy.random", "BitGenerator")]
        self._writers = _find_writers()
        _flush_writers(self._writers)  # Each worker would otherwise write the buffered text again.
        files = [each for each in self._list_new_files() if stat.S_ISREG(os.fstat(each).st_mode)]
        self._files_to_reopen = {descriptor: _choose_flags(descriptor) for descriptor in files}
        return ""

    def _prepare_log_handler(self, handler: logging.Handler) -> None:
        if isinstance(handler, MemoryHandler):
            handler.flush()  # Each worker would otherwise write the buffered records again.
        elif type(handler) is SysLogHandler:
            _close_syslog_connection(handler)
        # A rotating handler checks its file before each record.
        elif isinstance(handler, logging.FileHandler) and not isinstance(handler, BaseRotatingHandler):
            self._log_handlers.append(handler)

    def reset_after_fork(self) -> None:
        """Give a forked worker its own random state, and its own position and locks in each open file."""
        for generator in self._generators:
            if isinstance(generator, random.Random):
                generator.seed()
            else:
                type(generator).__init__(generator)  # Unlike a new state, this also renews the seeds of `spawn`.
        if (torch := sys.modules.get("torch")) is not None:
            torch.default_generator.seed()
        for descriptor, flags in self._files_to_reopen.items():
            with contextlib.suppress(PermissionError):  # A file that cannot be opened again stays shared.
                _reopen(descriptor, flags)
        for handler in self._log_handlers:
            with contextlib.suppress(OSError):
                close_if_replaced(handler)  # logrotate may have moved the file since the imports.
        # A forked worker exits without finalizing its objects. The inherited ones are frozen, and cannot be found then.
        atexit.register(lambda: _flush_writers([*self._writers, *_find_writers()]))

    def find_obstacles(self) -> Iterator[Obstacle]:
        """Yield everything that prevents forks. The last check makes a trial fork."""
        if _is_patched_by_gevent():
            yield Obstacle(GEVENT_PATCHES, GEVENT_PATCHES)
        threads = [thread for thread in threading.enumerate() if thread is not threading.main_thread()]
        for thread in threads:
            yield Obstacle(f"the thread {thread.name!r}", thread.native_id or 0)
        files = self._list_new_files()
        for connection in _find_instances("sqlite3", "Connection"):
            if path := _find_sqlite_path(connection):
                file = next((each for each in files.items() if each[1] == path), path)
                yield Obstacle(f"a connection to the SQLite database {path}", file)
        for descriptor, target in files.items():
            if description := _describe_unsafe_file(descriptor, target):
                yield Obstacle(description, (descriptor, target))
        if _is_patched_by_gevent():
            return  # Its `waitpid` would never return after the trial fork.
        for thread_id, name in _list_surviving_threads({thread.native_id for thread in threads}).items():
            yield Obstacle(f"the native thread {name!r}", thread_id)

    def _list_new_files(self) -> dict[int, str]:
        """Return the files that the imports have opened, except for copies of the output that all workers share."""
        outputs = (self._known_files.get(1), self._known_files.get(2))
        new_files = sorted(_list_open_files().items() - self._known_files.items())
        return {descriptor: target for descriptor, target in new_files if target not in outputs}


def _is_patched_by_gevent() -> bool:
    # The function is missing while the module is being imported.
    return bool(getattr(sys.modules.get("gevent.monkey"), "is_anything_patched", bool)())


def _find_instances(module: str, name: str) -> list[Any]:
    """Return the instances of a class, or none if its module has not been imported."""
    cls = getattr(sys.modules.get(module), name, None)
    # `isinstance` would evaluate lazy proxy objects, such as Django's settings.
    return [] if cls is None else [each for each in gc.get_objects() if issubclass(type(each), cls)]


# --- Connections ---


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


def _close_syslog_connection(handler: Any) -> None:
    """Close a stream to syslog, which the handler opens again for its next record. It could not restore TLS."""
    if type(handler.socket) is socket.socket and handler.socket.type == socket.SOCK_STREAM:
        handler.socket.close()
        handler.socket = None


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
    for name in os.listdir("/proc/self/fd"):
        with contextlib.suppress(OSError):  # The listing includes the descriptor that was used to read it.
            files[int(name)] = os.readlink(f"/proc/self/fd/{name}")
    return files


def _describe_unsafe_file(descriptor: int, target: str) -> str:
    """Describe a descriptor that workers cannot share, or return "" if they can."""
    if target.startswith("socket:"):
        with contextlib.suppress(OSError):  # The socket may not be connected.
            return _describe_unsafe_socket(descriptor)
        return "an open socket"
    if target.startswith("pipe:"):
        return "an open pipe"
    return f"an open {target}" if target.startswith("anon_inode:") else ""


def _describe_unsafe_socket(descriptor: int) -> str:
    # With this flag, Python does not apply the application's default timeout, which would change the socket's mode.
    with contextlib.closing(socket.SocketType(type=socket.SOCK_NONBLOCK, fileno=os.dup(descriptor))) as copy:
        if copy.getsockopt(socket.SOL_SOCKET, socket.SO_TYPE) == socket.SOCK_DGRAM:
            return ""  # Clients of StatsD and syslog only send, and datagrams of several workers do not mix.
        if copy.family not in (socket.AF_INET, socket.AF_INET6):
            return "an open socket"
        if copy.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
            return f"a server on port {copy.getsockname()[1]}"
        host, port, *_ = copy.getpeername()
        return f"a connection to {host}:{port}"


def _find_writers() -> list[Any]:
    classes = (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom)
    return [each for each in gc.get_objects() if issubclass(type(each), classes)]


def _flush_writers(writers: Iterable[Any]) -> None:
    for writer in writers:
        with contextlib.suppress(OSError, ValueError):  # It may be closed.
            if stat.S_ISREG(os.fstat(writer.fileno()).st_mode):  # A pipe or a socket could block.
                writer.flush()


def _choose_flags(descriptor: int) -> int:
    """Return the flags for a worker's own copy of a file."""
    import fcntl

    flags = fcntl.fcntl(descriptor, fcntl.F_GETFL) & (os.O_ACCMODE | os.O_APPEND)
    # Workers would overwrite each other's lines in a log that was opened with the mode "w".
    if flags == os.O_WRONLY and os.lseek(descriptor, 0, os.SEEK_CUR) == os.fstat(descriptor).st_size:
        return flags | os.O_APPEND
    return flags


def _reopen(descriptor: int, flags: int) -> None:
    copy = os.open(f"/proc/self/fd/{descriptor}", flags)
    os.lseek(copy, os.lseek(descriptor, 0, os.SEEK_CUR), os.SEEK_SET)
    os.dup2(copy, descriptor, inheritable=os.get_inheritable(descriptor))
    os.close(copy)


# --- Native threads ---


def _list_surviving_threads(ignored_ids: set[int | None]) -> dict[int, str]:
    """Return the name of each unsafe thread after a trial fork. OpenBLAS, which numpy uses, ends its threads then."""
    with warnings.catch_warnings(action="ignore"):  # Since Python 3.12, a fork warns of the threads.
        child = os.fork()
    if child == 0:
        os._exit(0)
    os.kill(child, signal.SIGKILL)  # Its fork hooks may be waiting for a lock of one of the threads.
    os.waitpid(child, 0)
    deadline = time.monotonic() + THREAD_EXIT_WAIT_S
    while (names := _list_unsafe_threads({os.getpid(), *ignored_ids})) and time.monotonic() < deadline:
        time.sleep(0.005)
    return names


def _list_unsafe_threads(ignored_ids: set[int | None]) -> dict[int, str]:
    names = {}
    for task in Path("/proc/self/task").iterdir():
        if int(task.name) not in ignored_ids:
            with contextlib.suppress(OSError):  # The thread has ended.
                names[int(task.name)] = (task / "comm").read_text(errors="replace").strip()
    return {thread_id: name for thread_id, name in names.items() if name not in HARMLESS_THREADS}
