"""Check the cluster's guarantees during and after a test.

`APPLICATION_CHECKERS` lists the invariants that are checked. A test may leave tasks unfinished.
"""

from quorate.netsim.checkers import APPLICATION_CHECKERS
from quorate.netsim.checkers.core.client_record import ClientRecord
from quorate.netsim.checkers.core.monitor import InvariantMonitor
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.world import World

CLOCK_REPORTS_S = 2.0
"""The time that the peers get to report corrected clocks to the leader, which follows their median."""


def are_peers_ready(world: World) -> bool:
    """Return whether every peer is running and has a valid session lease."""
    return all(host.has_lease for host in world.hosts.values())


class GuaranteeChecker:
    def __init__(self, world: World) -> None:
        self._world = world
        self._watch = InvariantMonitor(world, ClientRecord(), APPLICATION_CHECKERS)

    def settle(self, timeout_s: float) -> None:
        """Advance time until all replicas converge, and report a violation if they do not."""
        if any(host.clock.has_jumped for host in self._world.hosts.values()):
            self._world.run(CLOCK_REPORTS_S)
        if not self._world.run_until(self._is_settled, timeout_s):
            missing = self._watch.outstanding() or "a peer has no session"
            text = f"the replicas did not converge within {timeout_s:g} s of healing: {missing}"
            raise Violation("progress", text, self._world.now)

    def _is_settled(self) -> bool:
        return are_peers_ready(self._world) and not self._watch.outstanding()

    def check(self) -> None:
        """Check the cluster's guarantees at the end of a test, once all replicas have the same state."""
        self._watch.end()
