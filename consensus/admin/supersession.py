"""Detect that `quorate recover` or a restore has replaced this peer's cluster, and take the peer out of service.

Invariants:

- The fact is on disk before it has any effect. The peer then stays out of service until an operator empties or recovers
  its data directory.
- A lineage is accepted only from a current member, and only if a current member performed the recovery. A peer that was
  removed, or that was never a member, cannot stop the cluster with a recovery of its own.
- A peer of another cluster counts as a member only if it answers at that member's address or has that member's data
  directory. Neither is true of a backup that is restored on a test machine.
- A recovery is ignored while the peer that performed it is still active in this cluster, because the new cluster is
  then a copy.
- A member's report that it was superseded is ignored if it names that same member as the recovered peer. A removed peer
  can forge such a recovery for a member that has missed the removal. That member then looks inactive only because it
  has stopped itself.
"""

from collections.abc import Callable
from math import inf

from quorate.consensus.protocol import codec
from quorate.consensus.protocol.commands import Refused
from quorate.consensus.protocol.lineage import ClusterRecovery, Lineage
from quorate.consensus.protocol.members import RaftMember, directory_of, is_temporary
from quorate.consensus.protocol.messages import ClusterSuperseded, Hello
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.replica import Replica

NOTIFY_INTERVAL_S = 1.0


class SupersessionDetector:
    """Compares the lineages of other peers with this peer's, and notifies the rest of a superseded cluster."""

    def __init__(self, replica: Replica, stop_work: Callable[[], None]) -> None:
        self._stop_work = stop_work
        self._replica = replica
        self._raft = replica.raft
        self._notify_at = inf

    def open(self) -> None:
        """Stay out of service if the data directory records that the cluster was superseded."""
        if self._raft.lineage.superseded_by is not None:
            self._stop_serving()

    def check_hello(self, hello: Hello) -> str | None:
        """Examine the lineage in a handshake. Return the reason to reject the connection, or None."""
        member = self._member(hello.peer)
        if member is not None and (
            directory_of(member.disk) == directory_of(hello.disk) or hello.bootstrap_id == self._raft.bootstrap_id
        ):
            self.on_lineage(hello.peer, hello.lineage)
        if self._replica.superseded:
            return f"{self._replica.settings.me} belongs to a cluster that was superseded"
        if hello.lineage.superseded_by is not None:
            return f"{hello.peer} belongs to a cluster that was superseded; empty its data directory"
        return None

    def on_lineage(self, peer: PeerId, lineage: Lineage) -> None:
        """Examine the lineage of a peer that has the address or the data directory of member `peer`."""
        own = self._raft.lineage
        if own.superseded_by is not None or self._member(peer) is None:
            return
        successors = [
            known for known in own.successors_in(lineage) if known != lineage.superseded_by or known.peer != peer
        ]
        recovery = next(filter(self._is_credible, successors), None)
        if recovery is not None:
            self._raft.record_supersession(recovery, self._stop_serving)

    def _member(self, peer: PeerId) -> RaftMember | None:
        """Return a permanent member, unless it has only been invited and may still hold the data of another cluster."""
        member = self._raft.config.permanent.get(peer)
        return None if member is None or (member.role == "learner" and not member.disk) else member

    def _is_credible(self, recovery: ClusterRecovery) -> bool:
        raft = self._raft
        member = self._member(recovery.peer)
        if member is None or (
            recovery.disk and member.disk and directory_of(recovery.disk) != directory_of(member.disk)
        ):
            return False
        is_active = raft.leader is not None if recovery.peer == raft.me else raft.is_reachable(recovery.peer)
        return not is_active

    def _stop_serving(self) -> None:
        recovery = self._raft.lineage.superseded_by
        me = self._replica.settings.me
        assert recovery is not None
        command = "quorate recover" if recovery.disk else "quorate snapshot restore"
        reason = (
            f"this cluster was superseded when `{command}` created a new one on peer {recovery.peer}; use the new "
            f"cluster, and restart {me} with an empty data directory to let it join"
        )
        self._replica.retire(Refused("cluster_superseded", reason))
        if not is_temporary(me):
            self._notify_at = -inf
        self._replica.ticker.request_tick()
        self._stop_work()

    def step(self, now: float) -> None:
        """Notify the peers that are still connected. All others find out in their next handshake."""
        if now < self._notify_at:
            return
        self._notify_at = now + NOTIFY_INTERVAL_S
        frame = codec.encode_message(ClusterSuperseded(self._raft.lineage))
        for peer in sorted(self._raft.contacts.peers):
            self._replica.ports.network.send(peer, frame)

    def wake_at(self) -> float:
        return self._notify_at
