"""Decide when another shared worker is worth the CPU time that it takes to start.

A new worker imports the application, and it adds throughput only if a core is free for it. On a host without idle
cores, it merely gives this peer a larger share of the CPU, which pays off only if the load lasts.
"""

from collections.abc import Callable

MIN_IDLE_CORES = 0.5
"""The number of cores that must be idle on average for a worker to be added promptly."""
MIN_IDLE_S = 0.15
"""The idle core time that must have been observed. Less than that may be a gap between two attempts."""
SUSTAINED_S = 2.0
"""A worker is added even without idle cores once the demand has lasted this long."""


class ScaleUpTimer:
    """Measures how long the shared workers have been overloaded, and how much core time went unused meanwhile.

    Args:
        read_idle_s: Returns the total time for which the host's cores have been idle.
    """

    def __init__(self, read_idle_s: Callable[[], float]) -> None:
        self._read_idle_s = read_idle_s
        self._since: tuple[float, float] | None = None
        """The monotonic time and the host's idle time when the demand began."""
        self._demand_s = 0.0
        """The time with demand minus the time without, so that a brief pause does not restart the measurement."""

    def update(self, now: float, elapsed_s: float, *, has_demand: bool) -> bool:
        """Record whether another worker could have been used in the last `elapsed_s`. Return True to add workers."""
        self._demand_s = max(0.0, self._demand_s + (elapsed_s if has_demand else -elapsed_s))
        if not has_demand:
            if not self._demand_s:
                self._since = None
            return False
        total_idle_s = self._read_idle_s()
        began_at, idle_before_s = self._since = self._since or (now, total_idle_s)
        has_idle_core = total_idle_s - idle_before_s >= max(MIN_IDLE_S, MIN_IDLE_CORES * (now - began_at))
        if not has_idle_core and self._demand_s < SUSTAINED_S:
            return False
        self._since, self._demand_s = None, 0.0
        return True
