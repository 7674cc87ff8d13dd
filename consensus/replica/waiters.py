"""Those who wait at this peer: for their turn at a lock, for the others at a barrier, for a vote.

Law: a waiter is called once, when its request has got all it asked for or has a place no more, or when its round or
vote is over. Where it waits does not matter to its place: whoever asks again elsewhere, under the same key, waits on
there.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol

from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.events import BarrierEvent, Event, LockEvent

NON_FINAL_EVENTS = frozenset({"proclaimed"})
"""Kinds of events after which a place is what it was."""


class WaitResult(NamedTuple):
    """`kind`: `granted`, or how its place came to an end (`PlaceEvent.kind`); of a round its state."""

    kind: str
    detail: str = ""


WaitCallback = Callable[[WaitResult], None]
GRANTED = WaitResult("granted")
GONE = WaitResult("lost", "its place was gone before anybody could say how")


class Surroundings(Protocol):
    machine: StateMachine


class CoordinationWaiters:
    def __init__(self, peer: Surroundings, reach: Callable[[str], None]) -> None:
        self._peer = peer
        self._hit = reach
        self._waiters: dict[int, list[WaitCallback]] = {}

    @property
    def waiting(self) -> int:
        return len(self._waiters)

    def wait(self, request: int, woken: WaitCallback) -> Callable[[], None]:
        """request: the number of what was asked for, of a round or a vote. `woken` is called once, at once if there is
        nothing to wait for. Returns how to stop waiting."""
        turn = self._current_result(request)
        if turn is not None:
            woken(turn)
            return lambda: None
        self._waiters.setdefault(request, []).append(woken)
        return lambda: self._stop(request, woken)

    def on_events(self, events: Sequence[Event]) -> None:
        if not self._waiters:
            return
        for event in events:
            if isinstance(event, LockEvent) and event.request in self._waiters and event.kind not in NON_FINAL_EVENTS:
                if event.kind != "granted":
                    self._wake(event.request, WaitResult(event.kind, event.detail))
                elif event.last:
                    self._wake(event.request, GRANTED)
            elif isinstance(event, BarrierEvent):
                self._wake(event.number, WaitResult(event.kind, event.detail))

    def resync(self) -> None:
        """A snapshot was installed: what happened on the way to it was never told here."""
        for request in list(self._waiters):
            turn = self._current_result(request)
            if turn is not None:
                self._wake(request, turn)

    def _current_result(self, request: int) -> WaitResult | None:
        coordination = self._peer.machine.coordination
        gathering = coordination.generation(request) or coordination.votes.get(request)
        if gathering is not None:
            return None if gathering.state == "open" else WaitResult(gathering.state, gathering.detail)
        if not coordination.tickets_of(request):
            return GONE
        return GRANTED if coordination.is_fully_granted(request) else None

    def _wake(self, request: int, turn: WaitResult) -> None:
        for woken in self._waiters.pop(request, []):
            self._hit("turn.tell")
            woken(turn)

    def _stop(self, request: int, woken: WaitCallback) -> None:
        waiters = self._waiters.get(request)
        if waiters is not None and woken in waiters:
            waiters.remove(woken)
            if not waiters:
                del self._waiters[request]
