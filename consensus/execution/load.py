"""Measure the load that a peer reports to the leader every second.

The statistics are exponential moving averages over about one minute, so nothing is stored per attempt.

Invariant: load only influences which peer is preferred for a task. It never decides a task's state.
"""

import math
from collections import deque

from quorate.scheduling.model.task import AttemptOutcome, Failed, Succeeded
from quorate.scheduling.placement.score import PeerLoad

DECAY_S = 60.0
PERMILLE = 1_000
RTT_SAMPLES = 10
"""The number of round trips that are retained. Their minimum excludes the time that a busy peer takes to respond."""


class LoadMeter:
    def __init__(self, now: float) -> None:
        self._decayed_at = now
        self._ended = 0.0
        self._failed = 0.0
        self._ran_ms = 0.0
        self._cpu = 0
        self._memory = 0
        self._rtt_leader: str | None = None
        self._rtts_ms: deque[int] = deque(maxlen=RTT_SAMPLES)

    def record_attempt(self, outcome: AttemptOutcome) -> None:
        """Count a finished attempt. Requeued, snoozed and suspended attempts are ignored."""
        if not isinstance(outcome, Succeeded | Failed):
            return
        self._ended += 1.0
        self._failed += isinstance(outcome, Failed)
        self._ran_ms += outcome.ran_ms

    def record_host_usage(self, cpu: float, memory: float) -> None:
        """Record the host's CPU and memory utilization, each from 0 to 1."""
        self._cpu, self._memory = _permille(cpu), _permille(memory)

    def record_round_trip(self, leader: str, rtt_s: float) -> None:
        """Record the duration of a round trip to the leader."""
        if leader != self._rtt_leader:
            self._rtt_leader = leader
            self._rtts_ms.clear()
        self._rtts_ms.append(max(0, round(rtt_s * 1000)))

    def load(self, now: float, leader: str | None = None) -> PeerLoad:
        rtt_ms = min(self._rtts_ms, default=0) if leader == self._rtt_leader else 0
        decay = math.exp(-max(0.0, now - self._decayed_at) / DECAY_S)
        self._decayed_at = now
        self._ended, self._failed, self._ran_ms = self._ended * decay, self._failed * decay, self._ran_ms * decay
        if self._ended < 0.01:
            return PeerLoad(cpu=self._cpu, memory=self._memory, leader_rtt_ms=rtt_ms)
        return PeerLoad(
            cpu=self._cpu,
            memory=self._memory,
            per_minute=round(self._ended),
            failed=_permille(self._failed / self._ended),
            mean_ms=max(1, round(self._ran_ms / self._ended)),
            leader_rtt_ms=rtt_ms,
        )


def _permille(share: float) -> int:
    return max(0, min(PERMILLE, round(share * PERMILLE)))
