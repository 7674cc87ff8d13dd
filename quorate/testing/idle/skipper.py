"""Run the simulation, and jump to shortly before the next timer whenever the cluster is idle.

A simulated cluster has two kinds of timers:

- **Periodic** timers keep an idle cluster running: heartbeats, election timeouts, keepalives, status reports and long
  polls. They follow the monotonic clocks of the peers and clients, which do not count skipped time.
- All other timers belong to the application: delays, backoffs, deadlines, schedules, sleeps and the ends of faults.
  They follow the wall clocks, cluster monotonic time and the handlers' clocks, which do count it.

Invariants:
- A skip never passes an application timer. The simulation fires every timer, exactly as it does without skipping.
- A callback in the simulator's queue is an application timer unless it is marked as `periodic`. A missing mark
  therefore makes a test slower, but cannot change its outcome.
- Whether to skip depends only on the state of the simulation, so runs remain deterministic.
"""

import asyncio
import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from quorate.netsim.world.world import World
from quorate.testing.idle.clients import ClientActivity
from quorate.testing.idle.peers import PeerActivity

MIN_SKIP_S = 2.0
"""Shorter idle periods are simulated."""
CHECK_INTERVAL_S = 0.1
QUIET_S = 0.15
"""How long the cluster must stay idle before a skip, so that a polled condition has seen its final state."""
LANDING_S = 0.05
"""How long before the next timer a skip ends."""


class WaitLimits(NamedTuple):
    """The times at which a wait ends."""

    end: float
    busy_end: float
    """A value of simulation time minus all skipped time, or infinity."""


class IdleSkipper:
    """Advances the simulation for a waiting test."""

    def __init__(self, world: World, clients: ClientActivity) -> None:
        self._world = world
        self._peers = PeerActivity(world)
        self._clients = clients
        self._skipped_s = 0.0
        self._handler_waits: list[WaitLimits] = []
        """The limits of the handlers that are waiting for a client call."""
        self._handler_calls = 0

    def limits(self, timeout_s: float, busy_timeout_s: float) -> WaitLimits:
        """Return the limits of a wait that starts now. `busy_timeout_s` does not count skipped time."""
        now = self._world.now
        return WaitLimits(now + timeout_s, now - self._skipped_s + busy_timeout_s)

    def end_of(self, limits: WaitLimits) -> float:
        """Return the time at which a wait ends if nothing more is skipped."""
        return min(limits.end, limits.busy_end + self._skipped_s)

    @contextmanager
    def track_handler_wait(self, limits: WaitLimits) -> Iterator[None]:
        self._handler_calls += 1
        self._handler_waits.append(limits)
        try:
            yield
        finally:
            self._handler_waits.remove(limits)

    def run_until(
        self, condition: Callable[[], bool], limits: WaitLimits, unmet_until: Callable[[float], float] | None
    ) -> bool:
        """Run until the condition holds, and return False if a limit is reached first.

        Args:
            condition: The condition.
            limits: When to give up.
            unmet_until: For a condition that can depend on the time. Given the time at which a skip would end, it
                returns the latest time up to then at which the condition is still false.
        """
        world = self._world
        quiet_since = math.inf
        activity = (-1, -1)
        while self.end_of(limits) - world.now > MIN_SKIP_S:
            if world.run_until(condition, CHECK_INTERVAL_S):
                return True
            previous = activity
            activity = (len(world.trace.events), self._handler_calls)
            timer = self._next_timer() if activity == previous else world.now
            if timer - world.now < MIN_SKIP_S:
                quiet_since = math.inf
                continue
            quiet_since = min(quiet_since, world.now)
            if world.now - quiet_since < QUIET_S:
                continue
            if timer == math.inf:  # Nothing will ever happen, so the skipped time counts towards both limits.
                limits = WaitLimits(self.end_of(limits), math.inf)
            target = min(timer, limits.end) - LANDING_S
            if unmet_until is not None:
                target = min(unmet_until(target), self._next_timer() - LANDING_S)
            if target - world.now > MIN_SKIP_S / 2 and not self._peers.has_clock_reading_in_flight():
                self._skip(target - world.now)
                quiet_since = math.inf
        return world.run_until(condition, self.end_of(limits) - world.now)

    def _next_timer(self) -> float:
        """Return the time of the next application timer, or a time too early for a skip if the cluster is not idle."""
        earliest = math.inf
        too_early = self._world.now + MIN_SKIP_S
        for timer in self._timers():
            earliest = min(earliest, timer)
            if earliest < too_early:
                break
        return earliest

    def _timers(self) -> Iterator[float]:
        serving = self._peers.serving()
        yield from self._peers.timers(serving, self._clients.renewed_sessions(serving))
        yield from self._clients.timers(serving)
        yield from (end for end, busy_end in self._handler_waits if busy_end == math.inf and end > self._world.now)
        for at, _, args in self._world.pending_calls(is_periodic=False):
            if not (args and isinstance(args[0], asyncio.Handle) and args[0].cancelled()):
                yield at

    def _skip(self, seconds: float) -> None:
        serving = self._peers.serving()
        renewed = self._clients.renewed_sessions(serving)
        self._clients.before_skip(seconds, renewed)
        self._world.skip(seconds)
        self._peers.after_skip(seconds, serving, renewed)
        self._clients.after_skip()
        self._skipped_s += seconds
