"""Whom this peer sees while it reaches no majority, and who leads the island.

Law: two peers see each other if each has heard the other lately and says so; a line that carries one way only joins
nobody.
"""

from collections.abc import Collection
from typing import NamedTuple

from quorate.consensus.protocol.messages import IslandHeartbeat
from quorate.consensus.protocol.ports import PeerId

HEARTBEAT_S = 0.5
HEARTBEAT_TIMEOUT_S = 3 * HEARTBEAT_S + 0.1
"""Whoever was not heard for so long is not there."""


class LastHeartbeat(NamedTuple):
    at: float
    heartbeat: IslandHeartbeat


class IslandView:
    def __init__(self, me: PeerId) -> None:
        self._me = me
        self.latest: dict[PeerId, LastHeartbeat] = {}

    def on_heartbeat(self, peer: PeerId, hail: IslandHeartbeat, now: float) -> None:
        self.latest[peer] = LastHeartbeat(now, hail)

    def recent_peers(self, now: float) -> list[PeerId]:
        """Who was heard, whatever it hears itself."""
        return sorted([peer for peer, heard in self.latest.items() if now - heard.at <= HEARTBEAT_TIMEOUT_S])

    def members(self, now: float) -> list[PeerId]:
        """The peers that see this one, and reach no majority either; this one included. The first of them leads."""
        seen = [peer for peer in self.recent_peers(now) if self._is_mutual(self.latest[peer].heartbeat)]
        return sorted([self._me, *seen])

    def _is_mutual(self, hail: IslandHeartbeat) -> bool:
        return hail.without_quorum and self._me in hail.sees

    def remove(self, gone: Collection[PeerId]) -> None:
        for peer in gone:
            self.latest.pop(peer, None)
