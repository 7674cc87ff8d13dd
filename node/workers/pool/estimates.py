"""Estimates of how long handlers take, which decide how many attempts to prefetch and which ones need a core."""

from dataclasses import dataclass

MEAN_WEIGHT = 1 / 8
"""The weight of a new sample in a moving average."""
CPU_BOUND_MS = 5.0
"""A handler that uses this much CPU time is worth a core of its own. This is Python's default GIL switch interval."""
PREFETCH_MS = 10.0
"""Milliseconds of work to claim in advance for each thread.

This keeps threads busy while the next claim is being committed, but is small enough to leave work for idle peers.
"""
MAX_PREFETCH = 256
SHORT_WORK_MS = 25.0
"""The run time of the tasks that a peer keeps for itself when it accepts them. Any more work is spread."""
MAX_SHORT_TASKS = 32
OVERDUE_MS = 10.0
"""An attempt that exceeds its estimate by this much is long. It is less than the time for which clients hold calls."""


@dataclass(slots=True)
class HandlerEstimate:
    """Exponentially weighted moving averages of elapsed and CPU time, initialized with the first sample."""

    ran_ms: float | None = None
    cpu_ms: float = 0.0

    def add(self, ran_ms: float, cpu_ms: float) -> None:
        if self.ran_ms is None:
            self.ran_ms = ran_ms
            self.cpu_ms = cpu_ms
        else:
            self.ran_ms += MEAN_WEIGHT * (ran_ms - self.ran_ms)
            self.cpu_ms += MEAN_WEIGHT * (cpu_ms - self.cpu_ms)

    @property
    def may_need_core(self) -> bool:
        """Whether the handler is CPU-bound, or has not finished on this peer yet."""
        return self.ran_ms is None or self.cpu_ms >= CPU_BOUND_MS

    @property
    def short_count(self) -> int:
        """How many attempts fit in `SHORT_WORK_MS`, up to `MAX_SHORT_TASKS`, or 0 if the handler `may_need_core`."""
        if self.ran_ms is None or self.cpu_ms >= CPU_BOUND_MS:
            return 0
        return int(SHORT_WORK_MS / max(self.ran_ms, SHORT_WORK_MS / MAX_SHORT_TASKS))

    def count_prefetch(self, threads: int, no_progress_ms: float) -> int:
        """Return how many attempts to prefetch, or 0 if the handler is slow or its duration is unknown.

        `no_progress_ms` is how long all threads have been busy without finishing an attempt. That reveals slow tasks
        before the average does.

        Each of the `threads` gets as many attempts as it can finish in `PREFETCH_MS`. For example, four threads and a
        handler that takes 2 ms give 20 attempts.
        """
        if self.ran_ms is None:
            return 0
        # The lower bound prevents a division by zero.
        pace_ms = max(self.ran_ms, no_progress_ms, PREFETCH_MS / MAX_PREFETCH)
        return min(MAX_PREFETCH, threads * int(PREFETCH_MS / pace_ms))

    def is_overdue(self, elapsed_ms: float) -> bool:
        """Return whether an attempt that has taken this long so far has proved not to be short."""
        return elapsed_ms > min(SHORT_WORK_MS, (self.ran_ms or 0.0) + OVERDUE_MS)
