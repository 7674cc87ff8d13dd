"""The condition of `Cluster.run_until`, which may call the cluster or depend on the time."""

from collections.abc import Callable

from quorate.netsim.world.world import World

POLL_INTERVAL_S = 0.1
"""Virtual seconds between two checks of a condition that calls the cluster."""
RESOLUTION_S = 1.0
"""The smallest distance between two future times at which a condition is tried."""
GROWTH = 0.01
"""The distance to the next such time, as a fraction of the distance from the present."""
DRAIN_S = 0.001
"""The time in which the connection of a finished request closes."""


class VisibleClock:
    """The time that the test reads from the cluster."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.reads = 0
        self.pretended: float | None = None
        """A future time to report instead of the current one."""

    def read(self) -> float:
        self.reads += 1
        return self._world.now if self.pretended is None else self.pretended


class PolledCondition:
    def __init__(self, world: World, clock: VisibleClock, condition: Callable[[], bool]) -> None:
        self._world = world
        self._clock = clock
        self._condition = condition
        self._next_check = 0.0
        self._reads_time = False
        self._calls_cluster = False

    def is_met(self) -> bool:
        world = self._world
        started = self._world.now
        reads = self._clock.reads
        if started < self._next_check:
            return False
        result = self._condition()
        self._reads_time = self._clock.reads > reads
        self._calls_cluster = world.now > started
        if self._calls_cluster:
            self._next_check = world.now + POLL_INTERVAL_S
        return result

    def unmet_until(self, limit: float) -> float:
        """Return the latest time up to `limit` before which the passing of time alone does not meet the condition.

        The condition is tried at increasing distances, which finds a window such as `wall_time.hour == 3`, and then by
        bisection. If every try costs a request, the distances double instead.
        """
        if not self._reads_time:
            return limit
        growth = 1.0 if self._calls_cluster else GROWTH
        start = unmet = met = self._world.now
        while unmet < limit:
            met = min(limit, unmet + max(RESOLUTION_S, (unmet - start) * growth))
            if self._is_met_at(met):
                break
            unmet = met
        while met - unmet > RESOLUTION_S:
            middle = (unmet + met) / 2
            unmet, met = (unmet, middle) if self._is_met_at(middle) else (middle, met)
        if self._world.now > start:
            self._world.run(DRAIN_S)
        return unmet

    def _is_met_at(self, time: float) -> bool:
        self._clock.pretended = time
        try:
            return self._condition()
        finally:
            self._clock.pretended = None
