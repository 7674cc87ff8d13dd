"""Determine the members and the leader of a minority partition from heartbeats.

Invariant: two peers belong to the same partition only if each has recently heard the other. A one-way link does not
count.
"""

from typing import NamedTuple

from quorate.consensus.protocol.messages import IslandHeartbeat
from quorate.consensus.protocol.ports import PeerId

HEARTBEAT_S = 0.5
HEARTBEAT_TIMEOUT_S = 3 * HEARTBEAT_S + 0.1
"""The time without a heartbeat after which a peer counts as unreachable."""


class LastHeartbeat(NamedTuple):
    at: float
    heartbeat: IslandHeartbeat


class IslandView:
    def __init__(self, me: PeerId) -> None:
        self._me = me
        self.latest: dict[PeerId, LastHeartbeat] = {}

    def on_heartbeat(self, peer: PeerId, heartbeat: IslandHeartbeat, now: float) -> None:
        self.latest[peer] = LastHeartbeat(now, heartbeat)

    def recent_peers(self, now: float) -> list[PeerId]:
        """Return the peers with a recent heartbeat, whether or not they can hear this peer."""
        return sorted([peer for peer, latest in self.latest.items() if now - latest.at <= HEARTBEAT_TIMEOUT_S])

    def members(self, now: float) -> list[PeerId]:
        """Return the sorted members of this peer's minority partition, including this peer.

        Another peer is a member if it also has no quorum and both peers receive each other's heartbeats. The first
        member acts as the leader of the minority partition.
        """
        seen = [peer for peer in self.recent_peers(now) if self._is_mutual(self.latest[peer].heartbeat)]
        return sorted([self._me, *seen])

    def _is_mutual(self, heartbeat: IslandHeartbeat) -> bool:
        return heartbeat.without_quorum and self._me in heartbeat.sees
