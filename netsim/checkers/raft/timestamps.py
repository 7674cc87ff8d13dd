"""Check that one peer with a wrong wall clock cannot push log timestamps into the future.

Log timestamps never decrease, so such a jump would be permanent.

Invariant: in a cluster with several voters, a timestamp may exceed the second-latest wall clock reading among the peers
by at most the allowed skew. The latest reading is ignored because it may be the wrong one.
"""

from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World
from quorate.scheduling.model.hlc import wall_ms_of

DRIFT_MS = 500
"""Allowance for how far another peer's clock may have drifted since it was last reported."""


class BoundedTimestamps:
    name = "bounded_timestamps"
    trigger = CheckTrigger.STATE_CHANGE

    def __init__(self, world: World) -> None:
        self._clocks = [host.clock for host in world.hosts.values()]
        self._had_single_voter = False
        """Whether the cluster ever had only one voter.

        If so, timestamps are not checked, because a single voter has no other clock to compare its own with.
        """
        self._allowed_ms = 0
        """The cached upper bound for timestamps. It never decreases."""

    def step(self, host: SimHost) -> None:
        peer = host.peer
        assert peer is not None
        self._had_single_voter = self._had_single_voter or len(peer.raft.voters) == 1
        stamped_ms = wall_ms_of(peer.machine.stamp)
        if stamped_ms <= self._allowed_ms or self._had_single_voter:
            return
        second_ms = sorted(clock.furthest_ms() for clock in self._clocks)[-2]
        self._allowed_ms = second_ms + peer.settings.max_skew_ms + DRIFT_MS
        if stamped_ms > self._allowed_ms:
            ahead_s = (stamped_ms - second_ms) / 1000
            raise Violation(
                self.name,
                (
                    f"the timestamp of log entry {peer.machine.index} is {ahead_s:.1f} s ahead of the "
                    "second-latest wall clock among the peers; a single wrong clock must not move "
                    "timestamps by more than the allowed skew"
                ),
            )

    def end(self) -> None:
        """Do nothing. This checker has nothing left to verify when the simulation ends."""
