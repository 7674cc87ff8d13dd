"""What every cluster promises, watched while a test runs and checked at its end.

Law: the simulator's own checkers, all of them but the one that asks every task to end: a test may leave work undone.
"""

from quorate.netsim.checkers import ClientRecord, InvariantMonitor, checkers_for_partial_run
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.world import World


class GuaranteeChecker:
    def __init__(self, world: World) -> None:
        self._world = world
        self._watch = InvariantMonitor(world, checkers_for_partial_run(world, ClientRecord()))
        world.watchers.append(self._watch.step)

    def all_peers_ready(self) -> bool:
        """Every peer runs and holds a session it trusts."""
        peers = [machine.peer for machine in self._world.hosts.values()]
        return all(peer is not None and peer.proctor.trusted(peer.now()) for peer in peers)

    def settle(self, within_s: float) -> None:
        """Let time pass until all replicas are equal. Raises Violation if they never are."""
        if not self._world.run_until(self._is_settled, within_s):
            missing = self._watch.outstanding() or "a peer has no session"
            raise Violation("progress", f"not settled {within_s:g} s after healing: {missing}", self._world.now)

    def _is_settled(self) -> bool:
        return self.all_peers_ready() and not self._watch.outstanding()

    def check(self) -> None:
        """Of a settled cluster. Raises Violation."""
        self._watch.end()
