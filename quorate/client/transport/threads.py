"""The daemon threads of the blocking client, which must be safe in a process that gevent patches at any time.

A native thread that waits on a patched lock or socket runs a gevent hub of its own. This happens to threads that
predate `patch_all()`, and to all threads after `patch_all(thread=False)`. It has two consequences:

- Greenlets that the thread starts are lost when it ends. A native thread therefore keeps the unpatched primitives.
- The process can crash if the thread is inside its hub during interpreter shutdown. For example, CPython ends it with
  `pthread_exit`, which runs greenlet's C++ destructors without the GIL. An exit handler therefore waits for it.
"""

import _thread
import atexit
import sys
import threading
import time
from collections.abc import Callable
from types import BuiltinFunctionType

from quorate.connections import CONNECT_S
from quorate.platforms import register_at_fork

EXIT_WAIT_S = 2 * CONNECT_S + 1
"""Seconds to wait at exit. Closing a client interrupts neither a connection attempt nor its TLS handshake."""

_unpatched = threading.local()
_native_threads: set[Callable[[], None]] = set()
register_at_fork(after_in_child=_native_threads.clear)


def create_lock() -> threading.Lock:
    """Create a lock on which the calling thread or greenlet can wait."""
    return getattr(_unpatched, "lock_class", threading.Lock)()


def start_thread(function: Callable[[], None]) -> None:
    """Call a function in a daemon thread, or in a greenlet under gevent. This does not block."""
    # Under gevent, a `threading.Thread` survives a fork and prints a traceback when it ends in the child.
    start = getattr(_unpatched, "start", _thread.start_new_thread)
    lock_class = getattr(_unpatched, "lock_class", threading.Lock)
    if not isinstance(start, BuiltinFunctionType):
        start(function, ())
        return

    def run() -> None:
        _unpatched.start, _unpatched.lock_class = start, lock_class
        try:
            function()
        finally:
            _native_threads.discard(run)

    try:
        _native_threads.add(run)
        start(run, ())
    except BaseException:
        _native_threads.discard(run)
        raise


@atexit.register  # This runs after the handler that closes the clients, whose module imports this one.
def _wait_for_native_threads() -> None:
    """Wait until the threads of closed clients have ended, if they may be running a gevent hub."""
    monkey = sys.modules.get("gevent.monkey")
    deadline = time.monotonic() + EXIT_WAIT_S
    while _native_threads and monkey and monkey.is_anything_patched() and time.monotonic() < deadline:
        time.sleep(0.005)
