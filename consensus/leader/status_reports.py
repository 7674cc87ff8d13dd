"""Report this peer's wall clock, disk latency, event-loop lag, load and broken links to the leader periodically."""

from math import inf

from quorate.consensus.execution.placement import LoadMeter
from quorate.consensus.leader.leader import Leader
from quorate.consensus.protocol.messages import StatusReport
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.replica import Replica


class StatusReporter:
    def __init__(self, replica: Replica, local_leader: Leader, meter: LoadMeter) -> None:
        self._replica = replica
        self._local_leader = local_leader
        self._meter = meter
        self._leader: PeerId | None = None
        self._due = -inf
        self._next_at = -inf

    def step(self, now: float) -> None:
        """Send a status report when one is due or the leader has changed.

        A new leader cannot append entries until it has checked its wall clock against these reports.
        """
        leader = self._replica.raft.leader
        if now < self._next_at and leader == self._leader:
            return
        lag_s = now - self._due if now >= self._due > 0 else 0.0
        self._leader = leader
        self._due = self._next_at = now + self._replica.settings.max_silence_s
        if leader is None:
            return
        flush_ms = self._replica.raft.sustained_flush_ms
        lag_ms = int(lag_s * 1000)
        load = self._meter.load(now, leader)
        if leader == self._replica.settings.me:
            self._local_leader.on_own_report(flush_ms, lag_ms, load, now)
            return
        wall_ms = self._replica.ports.clock.wall_ms()
        unreachable = self._replica.raft.unreachable_members()
        since = self._replica.cluster_time.last_reported()
        report = StatusReport(wall_ms, flush_ms, lag_ms, now, unreachable, load, since)
        if not self._replica.send(leader, report):
            self._next_at = now + self._replica.settings.heartbeat_s

    def wake_at(self) -> float:
        return self._next_at
