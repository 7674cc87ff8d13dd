"""Clock faults."""

from typing import TYPE_CHECKING

from quorate.netsim.scenario.operations import RATE_BOUND
from quorate.netsim.world.faults.base import EndFault, FaultKind

if TYPE_CHECKING:
    from quorate.netsim.world.world import World

MAX_JUMP_S = 2e9
"""The largest wall clock jump that a scenario may request, in seconds (enough to go back to 1970)."""


class ClockJump(FaultKind):
    """Shifts the wall clock by `amount` seconds until the fault ends. The default is random, within one hour."""

    bounds = (-MAX_JUMP_S, MAX_JUMP_S)

    def inject(self, world: "World") -> EndFault | None:
        by_ms = int(1_000 * self.amount_or(self.rng.between(-3_600.0, 3_600.0)))
        clocks = [world.hosts[peer].clock for peer in self.targets(world)]
        for clock in clocks:
            clock.wall_offset_ms += by_ms

        def restore() -> None:
            for clock in clocks:
                clock.wall_offset_ms -= by_ms

        return restore if clocks else None


class ClockRate(FaultKind):
    """Makes a peer's monotonic clock run faster or slower by the factor `amount`.

    The default is a random factor between 0.99 and 1.01. The factor must stay within the clock drift that the peers are
    configured to tolerate, because Quorate's guarantees do not cover larger drift.
    """

    bounds = (1.0 - RATE_BOUND, 1.0 + RATE_BOUND)

    def inject(self, world: "World") -> EndFault | None:
        factor = self.amount_or(self.rng.between(0.99, 1.01))
        hosts = [world.hosts[peer] for peer in self.targets(world)]
        for host in hosts:
            host.rates.append(factor)
            host.update_clock_rate()
            world.wake(host.id)

        def restore() -> None:
            for host in hosts:
                host.rates.remove(factor)
                host.update_clock_rate()
                world.wake(host.id)

        return restore if hosts else None
