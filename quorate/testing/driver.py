"""Advance the simulation on behalf of the test, or suspend a handler while it advances.

Invariant: one thread at a time advances the simulation. It is normally the test's thread, but while that is idle,
another one may take its place, as the threads of a web framework's test client do.
"""

import math
from collections.abc import Callable

from quorate.errors import QuorateError
from quorate.netsim.world.timeline import periodic
from quorate.netsim.world.world import World
from quorate.testing.attempt import VirtualContext
from quorate.testing.crashes import CrashPoints
from quorate.testing.effects import ExternalSystems
from quorate.testing.idle.skipper import IdleSkipper, WaitLimits
from quorate.testing.workflows import WorkflowMonitor

WAIT_LIMIT_S = 600.0
"""The default of `Cluster.wait_limit`."""
MAX_WAIT_S = 10 * 366 * 86_400.0
"""The longest wait. After centuries, a float could not represent the simulator's small steps."""
POLL_S = 0.01
"""Virtual seconds after which the condition of a handler that waits for a client call is checked again."""


class WaitLimitError(QuorateError, AssertionError):
    """A client call without a timeout waited for longer than `Cluster.wait_limit`."""


class Driver:
    """Waits in virtual time.

    Args:
        world: The simulation.
        external: Identifies the calling thread.
        crashes: Tells until when the cluster recovers from a crash that the test does not know about.
        workflows: Explains why a wait does not end.
        skipper: Advances the simulation.
        before: Called before the simulation advances.
        after: Called after it has advanced.
    """

    def __init__(
        self,
        world: World,
        external: ExternalSystems,
        crashes: CrashPoints,
        workflows: WorkflowMonitor,
        skipper: IdleSkipper,
        before: Callable[[], None],
        after: Callable[[], None],
    ) -> None:
        self.wait_limit_s = WAIT_LIMIT_S
        self._workflows = workflows
        self._is_default_limit = True
        self._world = world
        self._external = external
        self._crashes = crashes
        self._skipper = skipper
        self._before = before
        self._after = after

    @property
    def now(self) -> float:
        return self._world.now

    def set_wait_limit(self, seconds: float) -> None:
        self.wait_limit_s, self._is_default_limit = seconds, False

    def wait_up_to_limit(self, condition: Callable[[], bool]) -> bool:
        """Wait until the condition holds, and return False if `Cluster.wait_limit` is reached first."""
        if self._is_default_limit:
            return self.wait(condition, MAX_WAIT_S, self.wait_limit_s)
        return self.wait(condition, self.wait_limit_s)

    def wait(
        self,
        condition: Callable[[], bool],
        timeout_s: float,
        busy_timeout_s: float = math.inf,
        unmet_until: Callable[[float], float] | None = None,
    ) -> bool:
        """Wait until the condition holds, and return False if a timeout elapses first.

        Args:
            condition: The condition.
            timeout_s: Virtual seconds to wait.
            busy_timeout_s: Virtual seconds to wait, not counting those that are skipped to reach a timer.
            unmet_until: See `IdleSkipper.run_until`.
        """
        timeout_s = min(timeout_s, MAX_WAIT_S)
        context = self._external.handler_context()
        if context is not None:
            return self._wait_in_handler(context, condition, self._skipper.limits(timeout_s, busy_timeout_s))
        with self._external.as_test_thread():
            self._before()
            self._workflows.diverged.clear()
            is_met = self._skipper.run_until(condition, self._skipper.limits(timeout_s, busy_timeout_s), unmet_until)
            if not is_met and timeout_s and self.now < self._crashes.recovers_at:
                is_met = self._world.run_until(condition, self._crashes.recovers_at - self.now)
            self._crashes.await_recovery()
            self._after()
            return is_met

    def _wait_in_handler(self, context: VirtualContext, condition: Callable[[], bool], limits: WaitLimits) -> bool:
        is_waiting = True

        def is_over() -> bool:
            return condition() or self._world.now >= self._skipper.end_of(limits)

        @periodic
        def poll() -> None:
            if not is_waiting:
                return
            if is_over():
                context.wake()
            else:
                self._world.after(POLL_S, poll)

        if not is_over():
            self._world.after(POLL_S, poll)
            try:
                with self._skipper.track_handler_wait(limits):
                    context.notifier.wait_until(is_over, None)
            finally:
                is_waiting = False
        return condition()

    def limit_error(self, waited_s: float) -> WaitLimitError:
        return WaitLimitError(
            f"a call without a timeout was still waiting after {waited_s:g} virtual seconds; if it should take "
            f"that long, pass a timeout or increase cluster.wait_limit{self._workflows.describe_waits()}"
        )
