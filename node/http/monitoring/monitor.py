"""Observes the conditions that health reports and the cluster timeline are based on.

The monitor samples the values that have no events: the clock, the addresses of peers, worker restarts and rejections.
The timeline records the elections, restarts and broken links that this peer observes. It omits workers, whose arrivals
and departures are routine and would displace the other events.

Invariant: the timeline is local and in memory. Restarts and failures come from the log, so a restarted peer recovers
those since its last snapshot. Elections and links are known only since this peer started.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import structlog

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.events import SessionEvent
from quorate.consensus.protocol.members import is_temporary
from quorate.consensus.replica.reactor import IndexedEvent
from quorate.consensus.status import PeerStatus
from quorate.node.http.monitoring.retention import RetentionLog
from quorate.node.http.monitoring.statistics import TaskStatistics
from quorate.node.http.overload import AdmissionControl
from quorate.node.http.settings import HostStatus
from quorate.scheduling.model.hlc import EARLIEST_PLAUSIBLE_MS, format_rfc3339, wall_ms_of

SAMPLE_INTERVAL_S: Final = 1.0
RECENT_S: Final = 300
"""The time for which worker restarts and rejected requests are reported as a health problem."""

log = structlog.get_logger("quorate.clock")


class Incidents(NamedTuple):
    """Counts of worker restarts and of requests that admission control rejected."""

    worker_restarts: int
    rejections: int


class Monitor:
    """Holds a peer's statistics and its recent incidents."""

    def __init__(self, peer: Peer, admission: AdmissionControl, host_status: Callable[[], HostStatus]) -> None:
        self.statistics = TaskStatistics(peer.wall_ms, lambda: peer.machine)
        self.host_status = host_status
        self.peer_urls: dict[str, str] = {}
        """The HTTP address that each member last advertised. The state machine drops it with the member's session."""
        self._peer = peer
        self._admission = admission
        self._retention_log = RetentionLog()
        peer.on_expired_early = self._retention_log.add
        self._next_sample_at = 0.0
        self._was_clock_wrong = False
        self._incidents = deque([Incidents(0, 0)], maxlen=round(RECENT_S / SAMPLE_INTERVAL_S))

    def sample_if_due(self, status: PeerStatus) -> None:
        peer = self._peer
        now = self._peer.now()
        if now < self._next_sample_at:
            return
        self._next_sample_at = now + SAMPLE_INTERVAL_S * 0.99  # The caller's timer may fire slightly early.
        self._incidents.append(self._count_incidents())
        self._retention_log.write_if_due(peer.replica)
        problem = describe_clock_problem(peer)
        if problem and not self._was_clock_wrong:
            log.warning("clock_implausible", problem=problem)
        self._was_clock_wrong = bool(problem)
        self.peer_urls = {member.id: member.http or self.peer_urls.get(member.id, "") for member in status.permanent}

    def recent_incidents(self) -> Incidents:
        """Count the incidents of the last `RECENT_S` seconds."""
        now = self._count_incidents()
        before = self._incidents[0]
        return Incidents(now.worker_restarts - before.worker_restarts, now.rejections - before.rejections)

    def _count_incidents(self) -> Incidents:
        return Incidents(self.host_status().worker_restarts, sum(self._admission.rejections.values()))


def describe_clock_problem(peer: Peer) -> str:
    """Return why the time of this peer's host is implausible, or "" if it is not."""
    host_ms = peer.ports.clock.wall_ms()
    cluster_ms = peer.wall_ms()
    if host_ms >= EARLIEST_PLAUSIBLE_MS and abs(host_ms - cluster_ms) <= peer.replica.cluster_time.tolerance_ms:
        return ""
    reading = f"The clock of peer {peer.id} shows {format_rfc3339(host_ms)}"
    if host_ms < EARLIEST_PLAUSIBLE_MS:
        return f"{reading}, so it has not been set."
    return f"{reading}, but the cluster's own time is {format_rfc3339(cluster_ms)}."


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
            if type(event) is not SessionEvent or is_temporary(event.peer):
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
        connected = {member.id: member.connected for member in status.permanent}
        for peer, is_connected in connected.items():
            if self._connected.get(peer, is_connected) != is_connected and self._leader[1]:
                self._events.append(ClusterEvent(now_ms, "connected" if is_connected else "disconnected", peer))
        for member in status.permanent:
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
