"""The discrete-event loop. Virtual time jumps from one scheduled callback to the next.

Invariant: callbacks run one at a time, ordered by time and then by the order in which they were scheduled.
"""

from abc import abstractmethod
from collections.abc import Callable, Iterator
from heapq import heapify, heappop, heappush
from itertools import count
from typing import Any, NamedTuple, TypeVar

from quorate.netsim.world.clock import TimeSource
from quorate.netsim.world.failpoints import Killed

LAST_SEQUENCE = float("inf")
"""A sequence number that sorts after all callbacks scheduled for the same time."""

CallT = TypeVar("CallT", bound=Callable[..., object])


def periodic(call: CallT) -> CallT:
    """Mark a callback as part of the traffic of an idle cluster, which `Timeline.skip` postpones."""
    vars(call)["is_periodic"] = True
    return call


class PendingCall(NamedTuple):
    at: float
    call: Callable[..., object]
    args: tuple[Any, ...]


class Timeline(TimeSource):
    """The base class that gives `SimCluster` its event loop."""

    def __init__(self) -> None:
        self.now = 0.0
        self._calls: list[tuple[float, float, Callable[..., object] | None, tuple[Any, ...]]] = []
        """A heap of (time, sequence number, callback, arguments). A callback of None marks the end of a `run` call."""
        self._numbers = count()
        self._ends: list[float] = []
        """The end time of each `run` call in progress. A callback or a condition may itself call `run`."""

    @abstractmethod
    def _on_killed(self, killed: Killed) -> None:
        """Handle a process that a failpoint killed during a callback."""

    def after(self, delay_s: float, call: Callable[..., object], *args: Any) -> None:
        at = self.now + delay_s if delay_s > 0.0 else self.now
        heappush(self._calls, (at, next(self._numbers), call, args))

    def at(self, time: float, call: Callable[..., object], *args: Any) -> None:
        """Schedule a callback for an absolute time, which must not be in the past."""
        heappush(self._calls, (time, next(self._numbers), call, args))

    def pending_calls(self, *, is_periodic: bool) -> Iterator[PendingCall]:
        """Iterate, in no particular order, over either the periodic callbacks or all others."""
        for at, _, call, args in self._calls:
            if call is not None and hasattr(call, "is_periodic") == is_periodic:
                yield PendingCall(at, call, args)

    def skip(self, seconds: float) -> None:
        """Advance time without running anything, and postpone the periodic callbacks by the same amount.

        Any other callback that is due in the skipped time runs late, so the caller must ensure that none matters.
        """
        self.now += seconds
        self._calls[:] = [
            (at + seconds if hasattr(call, "is_periodic") else max(at, self.now), number, call, args)
            for at, number, call, args in self._calls
        ]
        heapify(self._calls)

    def run(self, seconds: float) -> None:
        self.run_until(None, seconds)

    def run_until(self, condition: Callable[[], bool] | None, within_s: float) -> bool:
        """Run until `condition()` is true. Returns False if that takes more than `within_s` virtual seconds."""
        calls = self._calls
        end = self.now + within_s
        heappush(calls, (end, LAST_SEQUENCE, None, ()))
        self._ends.append(end)
        try:
            return self._run_calls(condition, end)
        finally:
            self._ends.pop()
            if self._ends and self._ends[-1] <= self.now:
                # A nested call has passed the end of the enclosing call and consumed its marker.
                heappush(calls, (self.now, LAST_SEQUENCE, None, ()))

    def _run_calls(self, condition: Callable[[], bool] | None, end: float) -> bool:
        calls = self._calls
        while condition is None or not condition():
            at, _, call, args = heappop(calls)
            if call is None:
                if at < end:
                    continue  # This end marker was left by an earlier `run_until` that finished early.
                self.now = max(self.now, end)
                return condition is not None and condition()
            self.now = at
            self.call_catching_kill(call, *args)
        return True

    def call_catching_kill(self, call: Callable[..., object], *args: Any) -> None:
        """Run a callback immediately.

        If it triggers a failpoint that kills a peer, stop that peer instead of raising.
        """
        try:
            call(*args)
        except Killed as killed:
            self._on_killed(killed)
