"""Return freed memory to the operating system.

glibc keeps freed memory for reuse unless it lies at the end of the heap, so a process stays at its peak size after a
burst of large tasks. With other C libraries, this module does nothing.

Invariant: a peer that is embedded in an application never uses this module, because the heap belongs to the
application.
"""

import ctypes
import os
import threading
import time
from collections.abc import Callable
from pathlib import Path

TRIM_INTERVAL_S = 1.0
IDLE_TRIM_INTERVAL_S = 4.0
"""The interval while the size of the process does not change."""
MIN_GROWTH_BYTES = 8 * 1024 * 1024
"""The heap is trimmed only while the process is this much larger than it was at startup."""
PAUSE_FACTOR = 100
"""The pause after trimming, as a multiple of the time that it took. A large heap is therefore trimmed less often."""


def start_heap_trimmer() -> None:
    """Start a thread that regularly releases the free pages of the C heap."""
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
        started, previous_bytes, size_bytes = time.thread_time(), size_bytes, _resident_bytes()
        if size_bytes > threshold_bytes:
            malloc_trim(ctypes.c_size_t(0))
        interval_s = IDLE_TRIM_INTERVAL_S if size_bytes == previous_bytes else TRIM_INTERVAL_S
        time.sleep(max(interval_s, PAUSE_FACTOR * (time.thread_time() - started)))
