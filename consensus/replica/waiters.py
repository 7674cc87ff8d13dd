"""Wake the local requests that wait for a lock, barrier or vote.

Invariant: a waiter is called exactly once, when its request is fully granted or ends. The queue position is replicated,
so a client can resume waiting on another peer with the same key.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.events import BarrierEvent, Event, LockEvent

NON_FINAL_EVENTS = frozenset({"proclaimed"})
"""The event kinds that do not end a wait."""


class WaitResult(NamedTuple):
    """How a wait ended. `kind` is a `LockEvent` kind or the final state of a barrier or vote."""

    kind: str
    detail: str = ""


WaitCallback = Callable[[WaitResult], None]
GRANTED = WaitResult("granted")
GONE = WaitResult("lost", "the request no longer exists")


class CoordinationWaiters:
    def __init__(self, machine: Callable[[], StateMachine], hit: Callable[[str], object]) -> None:
        self._machine = machine
        self._hit = hit
        self.by_request: dict[int, list[WaitCallback]] = {}

    @property
    def waiting(self) -> int:
        return len(self.by_request)

    def wait(self, request: int, callback: WaitCallback) -> Callable[[], None]:
        """Wait for the lock request, barrier generation or vote with this number.

        `callback` is invoked once, immediately if the result is known. Return a function that cancels the wait.
        """
        result = self._current_result(request)
        if result is not None:
            callback(result)
            return lambda: None
        self.by_request.setdefault(request, []).append(callback)
        return lambda: self._stop(request, callback)

    def on_events(self, events: Sequence[Event]) -> None:
        for event in events:
            if isinstance(event, LockEvent) and event.request in self.by_request and event.kind not in NON_FINAL_EVENTS:
                if event.kind != "granted":
                    self._wake(event.request, WaitResult(event.kind, event.detail))
                elif event.last:
                    self._wake(event.request, GRANTED)
            elif isinstance(event, BarrierEvent):
                self._wake(event.number, WaitResult(event.kind, event.detail))

    def resync(self) -> None:
        """Wake the requests whose wait has ended according to a newly installed snapshot, which emits no events."""
        for request in list(self.by_request):
            result = self._current_result(request)
            if result is not None:
                self._wake(request, result)

    def _current_result(self, request: int) -> WaitResult | None:
        coordination = self._machine().coordination
        record = coordination.generation(request) or coordination.votes.get(request)
        if record is not None:
            return None if record.state == "open" else WaitResult(record.state, record.detail)
        if not coordination.tickets_of(request):
            return GONE
        return GRANTED if coordination.is_fully_granted(request) else None

    def _wake(self, request: int, result: WaitResult) -> None:
        for callback in self.by_request.pop(request, []):
            self._hit("waiter.wake")
            callback(result)

    def _stop(self, request: int, callback: WaitCallback) -> None:
        waiters = self.by_request.get(request)
        if waiters is not None and callback in waiters:
            waiters.remove(callback)
            if not waiters:
                del self.by_request[request]
