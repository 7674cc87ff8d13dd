"""Run periodic work less often while a peer is idle, and measure the event loop's lag by how late that work starts.

Most of an idle peer's CPU time is the cost of waking up, so all idle timers of a process expire together.
"""

import asyncio
from collections import deque
from collections.abc import Callable

BUSY_INTERVAL_S = 0.2
IDLE_INTERVAL_S = 1.0
LAG_WINDOW_S = 5.0


def idle_delay_s(now: float) -> float:
    """Return the delay until the multiple of `IDLE_INTERVAL_S` that is nearest to one interval from now."""
    return (round(now / IDLE_INTERVAL_S) + 1) * IDLE_INTERVAL_S - now


class Housekeeper:
    """Calls `work` every `BUSY_INTERVAL_S` while `is_busy()` is true, and otherwise every `IDLE_INTERVAL_S`."""

    def __init__(self, loop: asyncio.AbstractEventLoop, work: Callable[[], None], is_busy: Callable[[], bool]) -> None:
        self._loop = loop
        self._work = work
        self._is_busy = is_busy
        self._timer: asyncio.TimerHandle | None = None
        self.is_idle = False
        self._due = 0.0
        self._scheduled_s = 0.0
        """The sum of all intervals. Unlike a clock, it does not advance during a stall."""
        self._lags: deque[tuple[float, float]] = deque(maxlen=round(LAG_WINDOW_S / BUSY_INTERVAL_S))
        """`_scheduled_s` and the lag in milliseconds at each recent call."""

    def start(self) -> None:
        self._schedule(BUSY_INTERVAL_S)

    def end_idle_period(self) -> None:
        """Return to the short interval now instead of at the next call."""
        if self.is_idle and self._timer is not None:
            self._schedule(BUSY_INTERVAL_S)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    @property
    def repeated_lag_ms(self) -> float:
        """The lag that occurred at least twice in the last `LAG_WINDOW_S`.

        A single stall, such as a paused virtual machine, is over by the time that anyone can ask about it.
        """
        recent = sorted([lag_ms for at, lag_ms in self._lags if at >= self._scheduled_s - LAG_WINDOW_S])
        return recent[-2] if len(recent) > 1 else 0.0

    def _schedule(self, delay_s: float) -> None:
        self.stop()
        self.is_idle = delay_s > BUSY_INTERVAL_S
        self._scheduled_s += delay_s
        self._due = self._loop.time() + delay_s
        self._timer = self._loop.call_later(delay_s, self._run)

    def _run(self) -> None:
        now = self._loop.time()
        lag_s = max(0.0, now - self._due)
        self._lags.append((self._scheduled_s, lag_s * 1000))
        # The next call is scheduled first, so that an error in this one does not end the series.
        self._schedule(BUSY_INTERVAL_S if self._is_busy() or lag_s > BUSY_INTERVAL_S else idle_delay_s(now))
        self._work()
