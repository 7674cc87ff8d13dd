"""Parts of a peer that mostly have nothing to do: in most steps nobody asks them.

Laws:
- What they do follows from what they are given, from the time, and from what happens elsewhere in their peer. Whoever
  gives one something calls them in; one that waits for something else does so itself in each of its steps; by when it
  wants a step though nothing happens, it says (`wake_at`).
- To step one that has nothing to do changes nothing. So they are called in together, and once too often is harmless.
"""

from typing import Protocol

NOW = float("-inf")


class Tickable(Protocol):
    def step(self, now: float) -> None: ...

    def wake_at(self) -> float: ...


class Ticker:
    def __init__(self) -> None:
        self.due = NOW
        """From when on the parts are to be stepped."""
        self._requested = False
        self._first: tuple[Tickable, ...] = ()
        self._last: tuple[Tickable, ...] = ()
        self._all: tuple[Tickable, ...] = ()

    def register(self, first: tuple[Tickable, ...], last: tuple[Tickable, ...]) -> None:
        """`first`: those whose wishes are to leave with the step in which they come up."""
        self._first, self._last, self._all = first, last, first + last

    def request_tick(self) -> None:
        """One of them was given something, or waits for something of others."""
        self.due = NOW
        self._requested = True

    def request_tick_at(self, moment: float) -> None:
        """One of them was given something that has time until then."""
        self.due = min(self.due, moment)

    def begin(self, now: float) -> None:
        self._requested = False
        for part in self._first:
            part.step(now)

    def finish(self, now: float) -> None:
        for part in self._last:
            part.step(now)
        self.due = NOW if self._requested else self._earliest_wake()

    def wake_at(self) -> float:
        """They may want a step by then, even if nothing happens."""
        return self._earliest_wake() if self._requested else self.due

    def _earliest_wake(self) -> float:
        return min([part.wake_at() for part in self._all])
