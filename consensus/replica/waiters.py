"""Wake the local requests that wait for a lock, a barrier, a vote or the reply to an update.

Invariant: a waiter is called exactly once, when its request is fully granted or ends. The queue position is replicated,
so a client can resume waiting on another peer with the same key.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple, TypeVar

from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.events import BarrierEvent, Event, LockEvent


class WaitResult(NamedTuple):
    """How a wait ended. `kind` is a `LockEvent` kind or the final state of a barrier or vote."""

    kind: str
    detail: str = ""


WaitCallback = Callable[[WaitResult], None]
GRANTED = WaitResult("granted")
SETTLED = WaitResult("settled")
GONE = WaitResult("lost", "the request no longer exists")


K = TypeVar("K")
V = TypeVar("V")


class Waiters(dict[K, list[Callable[[V], None]]]):
    """The callbacks that wait for each key."""

    @property
    def waiting(self) -> int:
        return sum(map(len, self.values()))

    def add(self, key: K, callback: Callable[[V], None]) -> Callable[[], None]:
        """Register a callback, and return a function that removes it."""
        self.setdefault(key, []).append(callback)

        def remove() -> None:
            if callback in self.get(key, ()):
                self[key].remove(callback)
                if not self[key]:
                    del self[key]

        return remove


class CoordinationWaiters(Waiters[int, WaitResult]):
    def __init__(self, machine: Callable[[], StateMachine], hit: Callable[[str], object]) -> None:
        self._machine = machine
        self._hit = hit

    def wait(self, request: int, callback: WaitCallback) -> Callable[[], None]:
        """Wait for the lock request, barrier generation, vote or update with this number.

        `callback` is invoked once, immediately if the result is known. Return a function that cancels the wait.
        """
        if (result := self._current_result(request)) is not None:
            callback(result)
            return lambda: None
        return self.add(request, callback)

    def on_events(self, events: Sequence[Event]) -> None:
        for event in events:
            if isinstance(event, LockEvent) and event.request in self and event.kind != "proclaimed":
                if event.kind != "granted":
                    self._wake(event.request, WaitResult(event.kind, str(event.detail)))
                elif event.last:
                    self._wake(event.request, GRANTED)
            elif isinstance(event, BarrierEvent):
                self._wake(event.number, WaitResult(event.kind, str(event.detail)))

    def on_settled(self, updates: Sequence[int]) -> None:
        for update in updates:
            self._wake(update, SETTLED)

    def resync(self) -> None:
        """Wake the requests whose wait has ended according to a newly installed snapshot, which emits no events."""
        for request in list(self):
            if (result := self._current_result(request)) is not None:
                self._wake(request, result)

    def _current_result(self, request: int) -> WaitResult | None:
        if request in self._machine().workflows.pending_updates:
            return None
        coordination = self._machine().coordination
        record = coordination.generations.get(request) or coordination.votes.get(request)
        if record is not None:
            return None if record.state == "open" else WaitResult(record.state, str(record.detail))
        if not coordination.tickets_of(request):
            return GONE
        return GRANTED if coordination.is_fully_granted(request) else None

    def _wake(self, request: int, result: WaitResult) -> None:
        for callback in self.pop(request, []):
            self._hit("waiter.wake")
            callback(result)
