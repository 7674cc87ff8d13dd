"""The host of a simulated client, which has its own clock and can freeze or crash.

Invariant: callbacks for a frozen client are delivered in order when it resumes. Callbacks for a crashed client are
dropped.
"""

from collections.abc import Callable
from typing import Any

from quorate.netsim.world.clock import VirtualClock
from quorate.netsim.world.world import World


class ClientHost:
    """A client's host. `name` identifies the client and its session, and `rate` is the speed of its clock."""

    def __init__(self, world: World, name: str, rate: float) -> None:
        self.world = world
        self.name = name
        self._clock = VirtualClock(world, rate)
        self._waiting: list[tuple[Callable[..., None], tuple[Any, ...]]] = []
        self._frozen = False
        self.is_dead = False

    def now(self) -> float:
        """Return the client's monotonic time, which keeps advancing during a freeze."""
        return self._clock.monotonic()

    def after(self, delay_s: float, call: Callable[..., None], *args: Any) -> None:
        self.world.after(delay_s / self._clock.rate, self.deliver, call, *args)

    def deliver(self, call: Callable[..., None], *args: Any) -> None:
        """Run a callback, or defer it if the client is frozen."""
        if self.is_dead:
            return
        if self._frozen:
            self._waiting.append((call, args))
        else:
            call(*args)

    def log(self, action: str) -> None:
        """Add the line "client <name> <action>" to the transcript."""
        self.world.trace.record(self.world.now, "client", name=self.name, action=action)

    def freeze(self, for_s: float) -> None:
        """Suspend the client for `for_s` seconds of simulation time."""
        self.log("freezes (SIGSTOP)")
        self._frozen = True
        self.world.after(for_s, self._thaw)

    def crash(self) -> None:
        self.log("crashes")
        self.is_dead = True

    def _thaw(self) -> None:
        self._frozen = False
        self.log("resumes (SIGCONT)")
        waiting, self._waiting = self._waiting, []
        for call, args in waiting:
            # Schedule each callback separately, so that one that kills a peer does not abort the rest.
            self.world.after(0.0, self.deliver, call, *args)
