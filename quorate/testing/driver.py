"""Advance the simulation on behalf of the test, or suspend a handler while it advances.

Invariant: one thread at a time advances the simulation. It is normally the test's thread, but while that is idle,
another one may take its place, as the threads of a web framework's test client do.
"""

import math
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass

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


@dataclass(eq=False)
class Driver:
    """Waits in virtual time.

    Attributes:
        external: Identifies the calling thread.
        crashes: Tells until when the cluster recovers from a crash that the test does not know about.
        workflows: Explains why a wait does not end.
        skipper: Advances the simulation.
        ensure_started: Called before the simulation advances.
        wait_limit_s: The value of `Cluster.wait_limit`, if the test has set it.
    """

    world: World
    external: ExternalSystems
    crashes: CrashPoints
    workflows: WorkflowMonitor
    skipper: IdleSkipper
    ensure_started: Callable[[], None]
    wait_limit_s: float | None = None

    def take_turn(self) -> AbstractContextManager[None]:
        """Return the context of one client operation. A test mode runs tasks when it ends."""
        return nullcontext()

    def wait_up_to_limit(self, condition: Callable[[], bool]) -> bool:
        """Wait until the condition holds, and return False if `Cluster.wait_limit` is reached first."""
        if self.wait_limit_s is None:
            return self.wait(condition, MAX_WAIT_S, WAIT_LIMIT_S)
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
        if (context := self.external.handler_context()) is not None:
            return self._wait_in_handler(context, condition, self.skipper.limits(timeout_s, busy_timeout_s))
        with self.external.as_test_thread():
            self.ensure_started()
            self.workflows.diverged.clear()
            is_met = self.skipper.run_until(condition, self.skipper.limits(timeout_s, busy_timeout_s), unmet_until)
            if not is_met and timeout_s and self.world.now < self.crashes.recovers_at:
                is_met = self.world.run_until(condition, self.crashes.recovers_at - self.world.now)
            self.crashes.await_recovery()
            return is_met

    def _wait_in_handler(self, context: VirtualContext, condition: Callable[[], bool], limits: WaitLimits) -> bool:
        is_waiting = True

        def is_over() -> bool:
            return condition() or self.world.now >= self.skipper.end_of(limits)

        @periodic
        def poll() -> None:
            if is_waiting and is_over():
                context.run.wake()
            elif is_waiting:
                self.world.after(POLL_S, poll)

        if not is_over():
            self.world.after(POLL_S, poll)
            try:
                with self.skipper.track_handler_wait(limits):
                    context.notifier.wait_until(is_over, None)
            finally:
                is_waiting = False
        return condition()

    def limit_error(self, waited_s: float) -> WaitLimitError:
        return WaitLimitError(
            f"a call without a timeout was still waiting after {waited_s:g} virtual seconds; if it should take "
            f"that long, pass a timeout or increase cluster.wait_limit{self.workflows.describe_waits()}"
        )
