"""The time of day of the log never goes back, so it must not run ahead.

Law: one wall clock alone cannot take it along. Where several vote, no stamp is further ahead than two clocks have been,
but for the skew that a leader may have.
"""

from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World
from quorate.scheduling.model.hlc import wall_ms_of

DRIFT_MS = 500
"""By so much the clock of another may have fallen behind since it was heard."""


class BoundedTimestamps:
    name = "stamps_agreed"
    trigger = CheckTrigger.STATE_CHANGE

    def __init__(self, world: World) -> None:
        self._clocks = [machine.clock for machine in world.hosts.values()]
        self._had_single_voter = False
        """One voter had nobody to ask what time it is."""
        self._allowed_ms = 0
        """As last reckoned; it only rises."""

    def step(self, machine: SimHost) -> None:
        peer = machine.peer
        assert peer is not None
        self._had_single_voter = self._had_single_voter or len(peer.raft.voters) == 1
        stamped_ms = wall_ms_of(peer.machine.stamp)
        if stamped_ms <= self._allowed_ms or self._had_single_voter:
            return
        second_ms = sorted(clock.furthest_ms() for clock in self._clocks)[-2]
        self._allowed_ms = second_ms + peer.settings.max_skew_ms + DRIFT_MS
        if stamped_ms > self._allowed_ms:
            ahead_s = (stamped_ms - second_ms) / 1000
            raise Violation(self.name, f"entry {peer.machine.index} is {ahead_s:.1f} s ahead of all clocks but one")

    def end(self) -> None:
        """Every stamp has been judged."""
