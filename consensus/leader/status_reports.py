"""What each peer tells the leader every second: what time it is there, and how fit it is to lead."""

from typing import Protocol

from quorate.consensus.leader.health import LeaderHealth, TimedDisk
from quorate.consensus.leader.transfer import TransferPolicy
from quorate.consensus.protocol.messages import Message, StatusReport
from quorate.consensus.protocol.ports import PeerId, Ports
from quorate.consensus.raft import Raft
from quorate.consensus.replica.settings import PeerSettings

REPORT_INTERVAL_S = 1.0


class Surroundings(Protocol):
    """What this needs of its peer."""

    settings: PeerSettings
    ports: Ports
    raft: Raft

    def send(self, to: PeerId, message: Message) -> bool: ...


class StatusReporter:
    def __init__(self, peer: Surroundings, disk: TimedDisk, succession: TransferPolicy) -> None:
        self._peer = peer
        self._disk = disk
        self._transfer_policy = succession
        self._leader: PeerId | None = None
        self._due = float("-inf")
        self._next_at = float("-inf")

    def step(self, now: float) -> None:
        """To the leader, and at once to a new one: it stamps nothing before it has heard what time it is."""
        leader = self._peer.raft.leader
        if now < self._next_at and leader == self._leader:
            return
        late_s = now - self._due if now >= self._due > 0 else 0.0
        self._leader, self._due, self._next_at = leader, now + REPORT_INTERVAL_S, now + REPORT_INTERVAL_S
        if leader is None:
            return
        fitness = LeaderHealth(self._disk.take_flush_ms(now), int(late_s * 1000))
        if leader == self._peer.settings.me:
            self._transfer_policy.record_health(leader, fitness, now)
        elif not self._peer.send(
            leader, StatusReport(self._peer.ports.clock.wall_ms(), fitness.flush_ms, fitness.loop_lag_ms)
        ):
            self._next_at = now + self._peer.settings.heartbeat_s

    def wake_at(self) -> float:
        return self._next_at
