"""Measure event-loop lag, which shows whether handlers are starving the peer of CPU time.

A timer fires ten times per second and records its own delay.
"""

import asyncio
from collections import deque

PROBE_S = 0.1


class LoopLag:
    """Tracks event-loop lag over the last `window_s` seconds."""

    def __init__(self, window_s: float) -> None:
        self._samples_ms: deque[float] = deque(maxlen=max(1, round(window_s / PROBE_S)))
        self._timer: asyncio.TimerHandle | None = None

    def start(self, loop: asyncio.AbstractEventLoop) -> None:
        due = loop.time() + PROBE_S

        def sample() -> None:
            self._samples_ms.append(max(0.0, (loop.time() - due) * 1000))
            self.start(loop)

        self._timer = loop.call_at(due, sample)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    @property
    def max_recent_ms(self) -> float:
        """The maximum lag in the window, or 0 before the first sample."""
        return max(self._samples_ms, default=0.0)
