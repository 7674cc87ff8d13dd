"""Faults of clocks."""

from typing import TYPE_CHECKING

from quorate.netsim.scenario.operations import RATE_BOUND
from quorate.netsim.world.faults.base import EndFault, FaultKind

if TYPE_CHECKING:
    from quorate.netsim.world.world import World

MAX_JUMP_S = 1e9
"""Some thirty years."""


class ClockJump(FaultKind):
    """The wall clock jumps by `amount` seconds (drawn: up to an hour either way), and back when it is over."""

    bounds = (-MAX_JUMP_S, MAX_JUMP_S)

    def inject(self, world: "World") -> EndFault | None:
        by_ms = int(1_000 * self.amount_or(self.rng.between(-3_600.0, 3_600.0)))
        clocks = [world.hosts[peer].clock for peer in self.targets(world)]
        for clock in clocks:
            clock.wall_offset_ms += by_ms

        def back() -> None:
            for clock in clocks:
                clock.wall_offset_ms -= by_ms

        return back if clocks else None


class ClockRate(FaultKind):
    """The monotonic clock runs at `amount` times its rate (drawn: within 1 %, so that two stay within the bound the
    peers are told). Beyond that bound nothing is promised, and whatever broke would be no bug.
    """

    bounds = (1.0 - RATE_BOUND, 1.0 + RATE_BOUND)

    def inject(self, world: "World") -> EndFault | None:
        factor = self.amount_or(self.rng.between(0.99, 1.01))
        machines = [world.hosts[peer] for peer in self.targets(world)]
        for machine in machines:
            machine.rates.append(factor)
            machine.update_clock_rate()
            world.wake(machine.id)

        def right() -> None:
            for machine in machines:
                machine.rates.remove(factor)
                machine.update_clock_rate()
                world.wake(machine.id)

        return right if machines else None
