"""Schedule the components of a peer that are idle in most steps, so that the hot path can skip them.

Invariants:

- A component calls `request_tick` when it receives work, and again in every step while it waits for another component.
  It reports its timers through `wake_at`.
- Stepping an idle component has no effect. All components are therefore stepped together, and an extra tick is
  harmless.
"""

from collections.abc import Callable
from math import inf
from typing import NamedTuple, Protocol

NOW = -inf


class Tickable(Protocol):
    """A component that the ticker steps."""

    def step(self, now: float) -> None: ...

    def wake_at(self) -> float:
        """Return the time of the component's next timer."""
        return inf


class Ticker:
    """Steps the registered components when one of them has work or a timer is due."""

    def __init__(self) -> None:
        self.due = NOW
        """The monotonic time at which the next tick is due."""
        self._requested = False

    def register(self, first: tuple[Tickable, ...], last: tuple[Tickable, ...]) -> None:
        """Register the components.

        Args:
            first: Components that run before proposals are forwarded, so their proposals leave in the same step.
            last: Components that run at the end of the step.
        """
        self._first = first
        self._last = last
        self.parts = first + last

    def request_tick(self) -> None:
        """Request a tick as soon as possible."""
        self.due = NOW
        self._requested = True

    def request_tick_at(self, when: float) -> None:
        """Request a tick no later than the given monotonic time."""
        self.due = min(self.due, when)

    def begin(self, now: float) -> None:
        self._requested = False
        for part in self._first:
            part.step(now)

    def finish(self, now: float) -> None:
        for part in self._last:
            part.step(now)
        self.due = NOW if self._requested else self._earliest_wake()

    def wake_at(self) -> float:
        """Return the earliest timer of any component."""
        return self._earliest_wake() if self._requested else self.due

    def _earliest_wake(self) -> float:
        return min([part.wake_at() for part in self.parts])


class Wait(NamedTuple):
    is_ready: Callable[[], bool]
    deadline: float
    proceed: Callable[[], object]
    time_out: Callable[[], object]


class WaitList:
    """Requests that wait for a condition, which is checked in every step until their deadlines."""

    def __init__(self, ticker: Ticker) -> None:
        self._ticker = ticker
        self.waits: list[Wait] = []

    def add(self, wait: Wait) -> None:
        self.waits.append(wait)
        self._ticker.request_tick()

    def step(self, now: float) -> None:
        waits = self.waits
        self.waits = []
        for wait in waits:
            if wait.is_ready():
                wait.proceed()
            elif now >= wait.deadline:
                wait.time_out()
            else:
                self.add(wait)

    def wake_at(self) -> float:
        return min([wait.deadline for wait in self.waits]) if self.waits else inf
