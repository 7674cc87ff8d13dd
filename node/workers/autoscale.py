"""Pure heuristics for the thread count and the number of prefetched attempts."""

GROW_DELAY_S = 0.02
"""The pool grows when jobs wait this long.

Shorter waits come from bursts of fast tasks, where more threads only add GIL contention.
"""
BUSY_LOAD_PER_CORE = 2.0
BUSY_DELAY_FACTOR = 5
"""Factor by which the pool waits longer before adding threads when the load per core exceeds BUSY_LOAD_PER_CORE."""
SLOW_HANDLER_MS = 5.0
"""If handlers take at least this many milliseconds on average, the pool adds threads as soon as jobs wait."""
STALL_TIMEOUT_S = 1.0
PROCESS_STALL_TIMEOUT_S = 10.0
"""Prefetched attempts are returned to the cluster after waiting this long for a worker.

Child processes get a longer timeout because they start slowly.
"""
PREFETCH_MS = 10.0
"""Milliseconds of work to claim in advance for each thread.

This keeps threads busy while the next claim is being committed, but is small enough to leave work for idle peers.
"""
MAX_PREFETCH = 256


def grow_delay_s(load_1min: float, cores: float) -> float:
    return GROW_DELAY_S * (BUSY_DELAY_FACTOR if load_1min > BUSY_LOAD_PER_CORE * cores else 1)


def threads_to_add(waiting: int, threads: int, threads_max: int) -> int:
    """Return how many threads to add: one per waiting job, but at most doubling the pool, up to `threads_max`."""
    return max(0, min(waiting, max(1, threads), threads_max - threads))


def prefetch_count(threads: int, mean_ms: float | None, stalled_ms: float) -> int:
    """Return how many attempts to prefetch, or 0 if tasks are slow or their duration is unknown.

    Args:
        threads: Number of available threads.
        mean_ms: Moving average of handler durations.
        stalled_ms: Time that queued jobs have waited without progress. It reveals slower tasks before the average does.
    """
    if mean_ms is None:
        return 0
    pace_ms = max(mean_ms, stalled_ms, PREFETCH_MS / MAX_PREFETCH)
    return min(MAX_PREFETCH, threads * int(PREFETCH_MS / pace_ms))


class MovingMean:
    """An exponentially weighted moving average, initialized with the first sample."""

    __slots__ = ("_weight", "value")

    def __init__(self, weight: float) -> None:
        self._weight = weight
        self.value: float | None = None

    def add(self, sample: float) -> None:
        self.value = sample if self.value is None else self.value + self._weight * (sample - self.value)
