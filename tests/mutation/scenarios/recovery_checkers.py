"""Check the clusters that `quorate recover` and restores create from one another.

Invariants:
- Every fencing token of a cluster is far above all tokens of the clusters that were created before it, and below 2**53.
- A peer that knows that its cluster was superseded holds no lease and takes no part in Raft or in an island.
"""

from itertools import pairwise

from quorate.consensus.protocol.lineage import ClusterRecovery
from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.checkers.core.invariant import CheckTrigger, Invariant
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World

MIN_MARGIN = 100_000
ORIGINAL = ClusterRecovery(0, "", "")
"""Stands for the creation of the original cluster, which precedes all recoveries."""


class FencesAcrossRecoveries(Invariant):
    trigger = CheckTrigger.PERIODIC

    world: World
    _checked: int = 0
    _ranges: dict[ClusterRecovery, tuple[int, int]] = {}
    """The lowest and highest token of each cluster's attempts."""
    _clusters: dict[PeerId, ClusterRecovery] = {}

    def step(self, host: SimHost) -> None:
        if host.peer is not None:
            self._clusters[host.id] = max(host.peer.raft.lineage.recoveries, default=ORIGINAL)
        for started in self.world.started_attempts[self._checked :]:
            self._add(self._clusters.get(started.peer, ORIGINAL), started.attempt.fence)
        self._checked = len(self.world.started_attempts)

    def _add(self, cluster: ClusterRecovery, fence: int) -> None:
        if fence >= 2**53:
            raise self.violation(f"fencing token {fence} is too large for a JSON client")
        lowest, highest = self._ranges.get(cluster, (fence, fence))
        self._ranges[cluster] = min(lowest, fence), max(highest, fence)
        for (_, (_, earlier)), (newer, (later, _)) in pairwise(sorted(self._ranges.items())):
            if later < earlier + MIN_MARGIN:
                raise self.violation(
                    f"the cluster created on {newer.peer} issued fencing token {later}, but an earlier cluster issued "
                    f"{earlier}"
                )


class SupersededPeersIdle(Invariant):
    trigger = CheckTrigger.PERIODIC

    _positions: dict[tuple[PeerId, int], tuple[int, int]] = {}
    """The term and last log index with which each superseded process was first seen."""

    def step(self, host: SimHost) -> None:
        peer = host.peer
        if peer is None or not peer.replica.superseded:
            return
        position = peer.raft.term, peer.raft.last_index
        activities = {
            "still takes part in Raft": self._positions.setdefault((host.id, host.boot_id), position) != position,
            "is still the leader": peer.raft.leading,
            "still relies on its lease": peer.proctor.trusted(peer.now()),
            "is in island mode": peer.island.active,
        }
        for activity, is_active in activities.items():
            if is_active:
                raise self.violation(f"{host.id} knows that its cluster was superseded, but {activity}")
