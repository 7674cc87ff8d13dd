"""The intervals of periodic work, and the event-loop lag that they reveal."""

import asyncio
from collections.abc import Callable
from typing import cast

import pytest

from quorate.node.system.housekeeping import LAG_WINDOW_S, Housekeeper


class Harness:
    """An event loop with virtual time, which is also the handle of its only timer."""

    def __init__(self, *, is_busy: bool) -> None:
        self.now, self.is_busy = 100.0, is_busy
        self.calls: list[float] = []
        loop = cast(asyncio.AbstractEventLoop, self)
        self.housekeeper = Housekeeper(loop, lambda: self.calls.append(self.now - 100), lambda: self.is_busy)
        self.housekeeper.start()

    def time(self) -> float:
        return self.now

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> "Harness":
        self._due, self._callback = self.now + delay_s, callback
        return self

    def cancel(self) -> None:
        self._callback = lambda: None

    def fire(self, count: int = 1, stall_s: float = 0.0) -> None:
        for _ in range(count):
            self.now = self._due + stall_s
            self._callback()


def test_idle_work_runs_once_per_second_until_the_idle_period_ends() -> None:
    harness = Harness(is_busy=False)
    harness.fire(3)
    harness.is_busy = True
    harness.housekeeper.end_idle_period()
    harness.fire(2)
    assert harness.calls == pytest.approx([0.2, 1, 2, 2.2, 2.4])


@pytest.mark.parametrize("is_busy", [False, True])
def test_lag_counts_only_while_it_repeats(is_busy: bool) -> None:
    harness = Harness(is_busy=is_busy)
    harness.fire(stall_s=2 * LAG_WINDOW_S)
    harness.fire()
    assert harness.housekeeper.repeated_lag_ms == 0
    harness.fire(stall_s=3 * LAG_WINDOW_S)
    assert harness.housekeeper.repeated_lag_ms == pytest.approx(2000 * LAG_WINDOW_S)
    recovered_at = harness.now + LAG_WINDOW_S + 1
    while harness.now < recovered_at:
        harness.fire()
    assert harness.housekeeper.repeated_lag_ms == 0
