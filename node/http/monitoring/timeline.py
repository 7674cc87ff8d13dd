"""Records the elections, restarts and broken links that this peer observes.

Invariant: the record is local and in memory. Restarts and failures come from the log, so a restarted peer recovers
those since its last snapshot. Elections and links are known only since this peer started.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final, NamedTuple

from quorate.consensus.protocol.events import SessionEvent
from quorate.consensus.replica.reactor import IndexedEvent
from quorate.consensus.status import PeerStatus
from quorate.scheduling.model.hlc import wall_ms_of

MAX_EVENTS: Final = 200
_SESSION_KINDS: Final = {"opened": "started", "closed": "stopped", "expired": "failed"}


class ClusterEvent(NamedTuple):
    """One observation. `ClusterEventInfo` describes the fields."""

    at_ms: int
    kind: str
    peer: str
    term: int | None = None


class ClusterTimeline:
    def __init__(self) -> None:
        self._events: deque[ClusterEvent] = deque(maxlen=MAX_EVENTS)
        self._leader: tuple[str | None, int] = (None, 0)
        self._connected: dict[str, bool] = {}
        self._incarnations: dict[str, int] = {}

    def newest_first(self) -> list[ClusterEvent]:
        return sorted(self._events, key=lambda event: event.at_ms)[::-1]

    def on_events(self, batch: Sequence[IndexedEvent]) -> None:
        for _, _, event in batch:
            if not isinstance(event, SessionEvent):
                continue
            kind = _SESSION_KINDS.get(event.kind)
            previous = self._incarnations.get(event.peer)
            if kind == "started" and previous is not None:
                kind = "rejoined" if previous == event.incarnation else "restarted"
            if kind is not None:
                self._incarnations[event.peer] = event.incarnation
                self._events.append(ClusterEvent(wall_ms_of(event.stamp), kind, event.peer))

    def observe(self, status: PeerStatus, now_ms: int) -> None:
        """Record how the leader and this peer's connections differ from the previous observation."""
        connected = {member.id: member.connected for member in status.members}
        for peer, is_connected in connected.items():
            if self._connected.get(peer, is_connected) != is_connected and self._leader[1]:
                self._events.append(ClusterEvent(now_ms, "connected" if is_connected else "disconnected", peer))
        for member in status.members:
            if member.incarnation:
                self._incarnations.setdefault(member.id, member.incarnation)
        self._connected = connected
        self._incarnations = {peer: number for peer, number in self._incarnations.items() if peer in connected}
        leader, term = self._leader
        if status.leader is not None and status.term != term:
            self._events.append(ClusterEvent(now_ms, "elected", status.leader, status.term))
        elif status.leader is None and leader is not None:
            self._events.append(ClusterEvent(now_ms, "leader_lost", leader, term))
        self._leader = (status.leader, status.term if status.leader else term)
