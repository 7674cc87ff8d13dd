"""Measure a disk's fsync latency.

The probe makes the same system calls as the WAL (append, then fdatasync), is bounded in count and time, and leaves no
file behind.
"""

import os
import tempfile
import time
from pathlib import Path

import msgspec

from quorate.platforms import flush_file

WRITE_BYTES = 4096
MAX_FLUSHES = 200
MAX_DURATION_S = 2.0
MIN_FLUSHES = 5


class FlushLatency(msgspec.Struct, frozen=True):
    p50_ms: float
    p99_ms: float
    flushes: int


def measure_flush_latency(directory: Path) -> FlushLatency:
    """Measure fsync latency with a temporary file. Raises OSError if the directory is not writable."""
    block = os.urandom(WRITE_BYTES)
    samples_ms: list[float] = []
    started = time.perf_counter()
    with tempfile.TemporaryFile(dir=directory, buffering=0) as stream:
        # Preallocate like the WAL does, so that a flush does not have to update the file size.
        stream.write(bytes(WRITE_BYTES * MAX_FLUSHES))
        stream.seek(0)
        flush_file(stream.fileno())
        while len(samples_ms) < MAX_FLUSHES:
            start = time.perf_counter()
            if start - started > MAX_DURATION_S and len(samples_ms) >= MIN_FLUSHES:
                break
            stream.write(block)
            flush_file(stream.fileno(), data_only=True)
            samples_ms.append((time.perf_counter() - start) * 1000)
    samples_ms.sort()
    return FlushLatency(
        p50_ms=samples_ms[len(samples_ms) // 2],
        p99_ms=samples_ms[min(len(samples_ms) - 1, len(samples_ms) * 99 // 100)],
        flushes=len(samples_ms),
    )
