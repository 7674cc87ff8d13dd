"""Tuning of imports, the garbage collector and the C heap in the processes that Quorate owns.

Invariant: a peer that is embedded in an application never applies this tuning, because the process belongs to the
application. For example, `gc.freeze()` exempts all existing objects from collection, so it could leak memory.
"""

import ctypes
import functools
import gc
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

TRIM_INTERVAL_S = 1.0
IDLE_TRIM_INTERVAL_S = 4.0
"""The interval while the size of the process does not change."""
MIN_GROWTH_BYTES = 8 * 1024 * 1024
"""The heap is trimmed only while the process is this much larger than it was at startup."""
PAUSE_FACTOR = 100
"""The pause after trimming, as a multiple of the time that it took. A large heap is therefore trimmed less often."""
UNUSED_LIBRARIES = ("colorama", "cryptography", "greenlet", "rich")
GC_THRESHOLDS = (10_000, 20, 50)
"""Thresholds that make the garbage collector run less often, because requests create no reference cycles.

They reduce garbage collection from 9-13% of a busy peer's CPU time to 4%.
"""


@contextmanager
def fast_imports() -> Iterator[None]:
    """Skip the work that importing the peer's libraries would do in vain.

    Imports create little garbage, so the collector is off. structlog and PySyncObj import `UNUSED_LIBRARIES` if they
    can, for features that a peer does not use. aiohttp parses the system's CA certificates twice, although a peer
    trusts only its cluster's CA. A plugin may need those certificates, so they are loaded if one is installed.
    """
    gc.disable()
    from quorate.node.system import plugins  # Workers use this module, but no plugins.

    hidden = [name for name in UNUSED_LIBRARIES if name not in sys.modules]
    certificates = os.environ.get("SSL_CERT_FILE")
    for name in hidden:
        sys.modules[name] = None  # type: ignore[assignment]  # The documented way to make an import fail.
    if not plugins.any_installed():
        os.environ["SSL_CERT_FILE"] = os.devnull
    try:
        yield
    finally:
        os.environ.pop("SSL_CERT_FILE", None)
        if certificates is not None:
            os.environ["SSL_CERT_FILE"] = certificates
        for name in hidden:
            del sys.modules[name]
        gc.freeze()
        gc.enable()


def tune_gc() -> None:
    """Exempt the objects loaded at startup from garbage collection, so that collections do not stall the loop."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)


def collect_replaced_state() -> None:
    """Free the state machine that a snapshot from the leader has replaced.

    It contains reference cycles, and `tune_gc` has frozen it or made full collections too rare to free it.
    """
    gc.unfreeze()
    tune_gc()


@functools.cache  # A worker starts one node for each of its memberships.
def start_heap_trimmer() -> None:
    """Start a thread that regularly releases the free pages of the C heap.

    glibc keeps freed memory for reuse unless it lies at the end of the heap, so a process would stay at its peak size
    after a burst of large tasks. With other C libraries, this function does nothing.
    """
    malloc_trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if malloc_trim is not None:
        arguments = (malloc_trim, _resident_bytes() + MIN_GROWTH_BYTES)
        threading.Thread(target=_trim_forever, args=arguments, name="quorate-heap", daemon=True).start()


def _resident_bytes() -> int:
    """Read /proc directly, because importing psutil would delay the start of every worker."""
    try:
        return int(Path("/proc/self/statm").read_bytes().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except OSError:
        return 0


def _trim_forever(malloc_trim: Callable[[ctypes.c_size_t], int], threshold_bytes: int) -> None:
    size_bytes = 0
    while True:
        started = time.thread_time()
        previous_bytes = size_bytes
        size_bytes = _resident_bytes()
        if size_bytes > threshold_bytes:
            malloc_trim(ctypes.c_size_t(0))
        interval_s = IDLE_TRIM_INTERVAL_S if size_bytes == previous_bytes else TRIM_INTERVAL_S
        time.sleep(max(interval_s, PAUSE_FACTOR * (time.thread_time() - started)))
