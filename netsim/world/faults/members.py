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
from quorate.netsim.world.faults.base import ActiveFault

ROLES: dict[str, Role | None] = {"voter": "voter", "nonvoter": "nonvoter", "out": None}
REVOKE_TIMEOUT_S = 5.0
UNKNOWN_PEER = "unknown"


def change_role(fault: ActiveFault) -> None:
    """Ask the leader to give the targets the role `amount`: `voter`, `nonvoter`, or `out` to remove them."""
    leader = fault.world.leader()
    if leader is None or fault.world.has_unverified_disk():
        return
    for peer in fault.targets:
        fault.took_effect |= isinstance(leader.raft.change(ConfChange(peer, ROLES[str(fault.spec.amount)])), int)
    fault.world.wake(leader.id)


def revoke(fault: ActiveFault) -> None:
    """Revoke a token through each target."""
    for peer in fault.live_peers():
        entry = Revocation("token", f"{fault.rng.getrandbits(256):064x}", "leaked", 0)
        reply = partial(_record_revocation, fault.world, peer, entry)
        peer.membership.change(RevocationChange((entry,)), peer.now() + REVOKE_TIMEOUT_S, reply)
        fault.world.wake(peer.id)
        fault.took_effect = True


def _record_revocation(world: SimCluster, peer: Peer, entry: Revocation, outcome: Outcome, index: int) -> None:
    if isinstance(outcome, Done):
        world.acknowledged_revocations.append((peer.raft.bootstrap_id, index, entry.id))


def impersonate(fault: ActiveFault) -> None:
    """Attack the targets with the keys of removed peers and of a peer that was never a member.

    The impostor claims a newer configuration and a higher term. It sends its frames even if the handshake is rejected,
    as it could on a connection from before its removal.
    """
    for victim in filter(_knows_members, fault.live_peers()):
        raft = victim.raft
        fault.took_effect = True
        has_leader = raft.leader in raft.config.members and victim.isolated_s < raft.settings.election_min_s
        for name in (*fault.world.ids, UNKNOWN_PEER):
            is_outsider = has_leader and name not in raft.config.members
            if f"peer:{name}" in raft.config.revocations or (is_outsider and name not in raft.contacts.peers):
                _forge_handshake(fault.world, victim, name)
            if is_outsider:
                _forge_frames(fault.world, victim, name)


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
    before = (raft.term, raft.leader, raft.last_index)
    term = raft.term + 1_000
    for message in (
        ConfChangeRequest(1, ConfChange(name, "nonvoter")),
        RequestVote(term, 10**6, term, raft.disk_id),
        AppendEntries(term, 0, 0, 0, 0, 0, []),
    ):
        victim.on_frame(name, codec.encode_message(message))
    if (raft.term, raft.leader, raft.last_index) != before:
        world.intrusions.append(f"peer {victim.id} acted on a frame from {name}, which is not a member")
