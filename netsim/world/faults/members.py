"""Membership changes, revocations and attacks by former members."""

from functools import partial

from msgspec.structs import replace

from quorate.consensus.peer import Peer
from quorate.consensus.protocol import codec
from quorate.consensus.protocol.commands import Done, Outcome
from quorate.consensus.protocol.members import ConfChange, Role
from quorate.consensus.protocol.messages import AppendEntries, ConfChangeRequest, RequestVote
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.protocol.revocations import Certificate, Revocation, RevocationChange
from quorate.netsim.world.cluster import SimCluster
from quorate.netsim.world.faults.base import EndFault, FaultKind, nothing_to_undo

ROLES: dict[str, Role | None] = {"voter": "voter", "nonvoter": "nonvoter", "out": None}
REVOKE_TIMEOUT_S = 5.0
UNKNOWN_PEER = "unknown"


class MembershipFault(FaultKind):
    """Asks the leader to change the cluster membership of the target peer.

    The fault's `amount` field holds the new role: `voter`, `nonvoter`, or `out` to remove the peer.
    """

    choices = frozenset(ROLES)
    needs_amount = True
    has_duration = False

    def inject(self, world: SimCluster) -> EndFault | None:
        leader = world.leader()
        if leader is None or world.has_unverified_disk():
            return None
        role = ROLES[str(self.fault.amount)]
        accepted = [isinstance(leader.raft.change(ConfChange(peer, role)), int) for peer in self.targets(world)]
        world.wake(leader.id)
        return nothing_to_undo if any(accepted) else None


class Revoke(FaultKind):
    """Revokes a token through each target peer."""

    has_duration = False

    def inject(self, world: SimCluster) -> EndFault | None:
        targets = self.targets(world)
        peers = [host.peer for host in world.live() if host.id in targets and host.peer is not None]
        for peer in peers:
            entry = Revocation("token", f"{self.rng.getrandbits(256):064x}", "leaked", 0)
            reply = partial(_record_revocation, world, peer, entry)
            peer.membership.change(RevocationChange((entry,)), peer.now() + REVOKE_TIMEOUT_S, reply)
            world.wake(peer.id)
        return nothing_to_undo if peers else None


def _record_revocation(world: SimCluster, peer: Peer, entry: Revocation, outcome: Outcome, index: int) -> None:
    if isinstance(outcome, Done):
        world.acknowledged_revocations.append((peer.raft.bootstrap_id, index, entry.id))


class Impostor(FaultKind):
    """Attacks the target peers with the keys of removed peers and of a peer that was never a member.

    The impostor claims a newer configuration and a higher term. It sends its frames even if the handshake is rejected,
    as it could on a connection from before its removal.
    """

    has_duration = False

    def inject(self, world: SimCluster) -> EndFault | None:
        targets = self.targets(world)
        victims = [host.peer for host in world.live() if host.id in targets and host.peer is not None]
        victims = [peer for peer in victims if _knows_members(peer)]
        for victim in victims:
            raft = victim.raft
            has_leader = raft.leader in raft.config.members and victim.isolated_s < raft.settings.election_min_s
            for name in (*world.ids, UNKNOWN_PEER):
                is_outsider = has_leader and name not in raft.config.members
                if f"peer:{name}" in raft.config.revocations or (is_outsider and name not in raft.contacts.peers):
                    _forge_handshake(world, victim, name)
                if is_outsider:
                    _forge_frames(world, victim, name)
        return nothing_to_undo if victims else None


def _knows_members(peer: Peer) -> bool:
    """Return whether a peer is a member and has acted on the commit of its latest configuration."""
    raft = peer.raft
    return peer.id in raft.config.members and raft.config.index <= raft.applied_index


def _forge_handshake(world: SimCluster, victim: Peer, name: PeerId) -> None:
    # Another number would be rejected as that of a clone.
    _, incarnation = victim.raft.eligibility.identities.get(name, ("", 1))
    hello = replace(victim.hello(), peer=name, disk="stolen", incarnation=incarnation, config=10**9)
    if victim.on_hello(hello, Certificate("peer", name, serial="1", issued_ms=0)) is None:
        world.intrusions.append(f"peer {victim.id} accepted a handshake with the stolen key of {name}")


def _forge_frames(world: SimCluster, victim: Peer, name: PeerId) -> None:
    raft = victim.raft
    before, term = (raft.term, raft.leader, raft.last_index), raft.term + 1_000
    for message in (
        ConfChangeRequest(1, ConfChange(name, "nonvoter")),
        RequestVote(term, 10**6, term, raft.disk_id),
        AppendEntries(term, 0, 0, 0, 0, 0, []),
    ):
        victim.on_frame(name, codec.encode_message(message))
    if (raft.term, raft.leader, raft.last_index) != before:
        world.intrusions.append(f"peer {victim.id} acted on a frame from {name}, which is not a member")
