"""Virtual time: it goes on from one planned call to the next.

Law: calls happen in the order of (time, number), one at a time.
"""

from abc import abstractmethod
from collections.abc import Callable
from heapq import heappop, heappush
from itertools import count
from typing import Any

from quorate.netsim.world.clock import TimeSource
from quorate.netsim.world.failpoints import Killed

LAST_SEQUENCE = float("inf")
"""The number of the last call of a moment."""


class Timeline(TimeSource):
    """The part of a world that lets time pass."""

    def __init__(self) -> None:
        self.now = 0.0
        self._calls: list[tuple[float, float, Callable[..., None] | None, tuple[Any, ...]]] = []
        """None: here somebody wanted to stop."""
        self._numbers = count()

    @abstractmethod
    def _on_killed(self, killed: Killed) -> None:
        """A process died at a fault point, within a call."""

    def after(self, delay_s: float, call: Callable[..., None], *args: Any) -> None:
        at = self.now + delay_s if delay_s > 0.0 else self.now
        heappush(self._calls, (at, next(self._numbers), call, args))

    def at(self, time: float, call: Callable[..., None], *args: Any) -> None:
        """`time`: not before now."""
        heappush(self._calls, (time, next(self._numbers), call, args))

    def run(self, seconds: float) -> None:
        self._advance(None, seconds)

    def run_until(self, condition: Callable[[], bool], within_s: float) -> bool:
        """Let the world go on until `condition()`; False if it did not come true within `within_s` virtual seconds."""
        return self._advance(condition, within_s)

    def _advance(self, condition: Callable[[], bool] | None, within_s: float) -> bool:
        calls, end = self._calls, self.now + within_s
        heappush(calls, (end, LAST_SEQUENCE, None, ()))
        while condition is None or not condition():
            at, _, call, args = heappop(calls)
            if call is None:
                if at < end:
                    continue  # the end of another run, whose condition came true before
                self.now = end
                return condition is not None and condition()
            self.now = at
            try:
                call(*args)
            except Killed as killed:
                self._on_killed(killed)
        return True

    def call_catching_kill(self, call: Callable[..., None], *args: Any) -> None:
        """From outside the loop: a process that dies at a fault point meanwhile only dies."""
        try:
            call(*args)
        except Killed as killed:
            self._on_killed(killed)
