"""How this peer does: what its session's renewals tell the others (`Load`).

Law: figures fade by themselves (exponentially, with a mean age of a minute), so nothing is kept per attempt. By the
peer's own monotonic clock; advice for placement, never a decision of the state.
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

    def record_attempt(self, ending: AttemptOutcome) -> None:
        """An attempt has ended here. What was handed back or put off says nothing of its run time."""
        if isinstance(ending, Returned | Snoozed):
            return
        self._ended += 1.0
        self._failed += isinstance(ending, Failed)
        self._ran_ms += ending.ran_ms

    def record_host_usage(self, cpu: float, memory: float) -> None:
        """Shares of the machine's processors and memory in use, 0 to 1."""
        self._cpu, self._memory = _permille(cpu), _permille(memory)

    def load(self, now: float) -> PeerLoad:
        faded = math.exp(-max(0.0, now - self._decayed_at) / DECAY_S)
        self._decayed_at = now
        self._ended, self._failed, self._ran_ms = self._ended * faded, self._failed * faded, self._ran_ms * faded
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
