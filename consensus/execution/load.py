"""Measure the load that a peer reports with each session renewal.

The statistics are exponential moving averages over about one minute, so nothing is stored per attempt.

Invariant: load only influences which peer is preferred for a task. It never decides a task's state.
"""

import math

from quorate.scheduling.model.task import AttemptOutcome, Failed, Returned, Snoozed
from quorate.scheduling.placement.candidate import PeerLoad

DECAY_S = 60.0
PERMILLE = 1_000


class LoadMeter:
    def __init__(self, now: float) -> None:
        self._decayed_at = now
        self._ended = 0.0
        self._failed = 0.0
        self._ran_ms = 0.0
        self._cpu = 0
        self._memory = 0

    def record_attempt(self, outcome: AttemptOutcome) -> None:
        """Count a finished attempt. Requeued and snoozed attempts are ignored."""
        if isinstance(outcome, Returned | Snoozed):
            return
        self._ended += 1.0
        self._failed += isinstance(outcome, Failed)
        self._ran_ms += outcome.ran_ms

    def record_host_usage(self, cpu: float, memory: float) -> None:
        """Record the host's CPU and memory utilization, each from 0 to 1."""
        self._cpu, self._memory = _permille(cpu), _permille(memory)

    def load(self, now: float) -> PeerLoad:
        decay = math.exp(-max(0.0, now - self._decayed_at) / DECAY_S)
        self._decayed_at = now
        self._ended, self._failed, self._ran_ms = self._ended * decay, self._failed * decay, self._ran_ms * decay
        if self._ended < 0.01:
            return PeerLoad(cpu=self._cpu, memory=self._memory)
        return PeerLoad(
            cpu=self._cpu,
            memory=self._memory,
            per_minute=round(self._ended),
            failed=_permille(self._failed / self._ended),
            mean_ms=max(1, round(self._ran_ms / self._ended)),
        )


def _permille(share: float) -> int:
    return max(0, min(PERMILLE, round(share * PERMILLE)))
