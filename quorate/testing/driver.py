"""Advance the simulation on behalf of the test, or suspend a handler while it advances.

Invariant: one thread at a time advances the simulation. It is normally the test's thread, but while that is idle,
another one may take its place, as the threads of a web framework's test client do.
"""

from collections.abc import Callable

from quorate.errors import QuorateError
from quorate.netsim.world.world import World
from quorate.testing.effects import ExternalSystems

WAIT_LIMIT_S = 600.0
"""The default of `Cluster.wait_limit`."""
POLL_S = 0.01
"""Virtual seconds after which a handler that waits for a client call checks it again."""


class WaitLimitError(QuorateError, AssertionError):
    """A client call without a timeout waited for longer than `Cluster.wait_limit`."""


class Driver:
    """Waits in virtual time.

    Args:
        world: The simulation.
        external: Identifies the calling thread.
        before: Called before the simulation advances.
        after: Called after it has advanced.
    """

    def __init__(
        self, world: World, external: ExternalSystems, before: Callable[[], None], after: Callable[[], None]
    ) -> None:
        self.wait_limit_s = WAIT_LIMIT_S
        self._world = world
        self._external = external
        self._before = before
        self._after = after

    @property
    def now(self) -> float:
        return self._world.now

    def wait(self, condition: Callable[[], bool], timeout_s: float) -> bool:
        """Wait until the condition holds, and return False if the timeout elapses first."""
        context = self._external.handler_context()
        if context is not None:
            deadline = self._world.now + timeout_s
            while not condition() and self._world.now < deadline:
                context.notifier.wait_until(condition, POLL_S)
            return condition()
        with self._external.as_test_thread():
            self._before()
            is_met = self._world.run_until(condition, timeout_s)
            self._after()
            return is_met

    def limit_error(self, waited_s: float) -> WaitLimitError:
        return WaitLimitError(
            f"a call without a timeout was still waiting after {waited_s:g} virtual seconds; if it should take "
            "that long, pass a timeout or increase cluster.wait_limit"
        )
