"""The machine of one program outside the cluster: a clock of its own, and whether anything moves on it.

Law: what comes while the program stands still reaches it afterwards, in order; what comes to a dead one is lost.
"""

from collections.abc import Callable
from typing import Any

from quorate.netsim.world.clock import VirtualClock
from quorate.netsim.world.world import World


class ClientHost:
    """`name`: of the program, and of its session. `rate`: of the clock."""

    def __init__(self, world: World, name: str, rate: float) -> None:
        self.world = world
        self.name = name
        self._clock = VirtualClock(world, rate)
        self._waiting: list[tuple[Callable[..., None], tuple[Any, ...]]] = []
        self._frozen = False
        self.is_dead = False

    def now(self) -> float:
        """By its own clock, which goes on while it stands still."""
        return self._clock.monotonic()

    def after(self, delay_s: float, call: Callable[..., None], *args: Any) -> None:
        self.world.after(delay_s / self._clock.rate, self.deliver, call, *args)

    def deliver(self, call: Callable[..., None], *args: Any) -> None:
        """Something happens to the program."""
        if self.is_dead:
            return
        if self._frozen:
            self._waiting.append((call, args))
        else:
            call(*args)

    def log(self, does: str) -> None:
        """For who reads the run: `does` goes on after the name."""
        self.world.trace.record(self.world.now, "program", name=self.name, does=does)

    def freeze(self, for_s: float) -> None:
        """SIGSTOP, and after so many seconds of the world SIGCONT."""
        self.log("freezes (SIGSTOP)")
        self._frozen = True
        self.world.after(for_s, self._thaw)

    def crash(self) -> None:
        self.log("dies")
        self.is_dead = True

    def _thaw(self) -> None:
        self._frozen = False
        self.log("goes on where it froze")
        waiting, self._waiting = self._waiting, []
        for call, args in waiting:
            # Each by itself: a peer that dies of one does not take the others with it.
            self.world.after(0.0, self.deliver, call, *args)
