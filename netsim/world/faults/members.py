"""Membership changes that are injected alongside other faults."""

from typing import TYPE_CHECKING

from quorate.consensus.protocol.members import ConfChange, Role
from quorate.netsim.world.faults.base import EndFault, FaultKind, nothing_to_undo

if TYPE_CHECKING:
    from quorate.netsim.world.world import World

ROLES: dict[str, Role | None] = {"voter": "voter", "nonvoter": "nonvoter", "out": None}


class MembershipFault(FaultKind):
    """Asks the leader to change the cluster membership of the target peer.

    The fault's `amount` field holds the new role: `voter`, `nonvoter`, or `out` to remove the peer.
    """

    choices = frozenset(ROLES)
    needs_amount = True
    has_duration = False

    def inject(self, world: "World") -> EndFault | None:
        leader = world.leader()
        if leader is None:
            return None
        role = ROLES[str(self.fault.amount)]
        accepted = [isinstance(leader.raft.change(ConfChange(peer, role)), int) for peer in self.targets(world)]
        world.wake(leader.id)
        return nothing_to_undo if any(accepted) else None
