"""Check that a copy of a data directory cannot pass for the original.

Invariants:

- A peer that has evidence of a rollback never connects to the reverted peer under its old disk ID.
- No peer accepts a clone while it is connected to the original, or after it has recognized the clone.
"""

from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World


class RollbacksDetected(Checker):
    name = "rollbacks_detected"
    trigger = CheckTrigger.PERIODIC

    def __init__(self, world: World) -> None:
        self._world = world

    def step(self, host: SimHost) -> None:
        assert host.peer is not None
        world = self._world
        rollback = world.rollbacks.get(host.id)
        if rollback is None or host.peer.raft.disk_id != rollback.disk:
            return
        for witness, boot_id in rollback.witnesses.items():
            if boot_id in (None, world.hosts[witness].boot_id) and world.network.links[witness, host.id].connection:
                raise Violation(
                    self.name, f"peer {host.id} kept its disk ID after a rollback that peer {witness} could detect"
                )


class ClonesRejected(Checker):
    name = "clones_rejected"

    def __init__(self, world: World) -> None:
        self._world = world

    def end(self) -> None:
        if self._world.admitted_clones:
            raise Violation(self.name, self._world.admitted_clones[0])
