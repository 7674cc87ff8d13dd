"""Check that when a client session ends, each lock that it held is reported as lost exactly once.

Invariant: after the cluster has settled, no session that has ended still holds a lock.
"""

from quorate.consensus.protocol.events import ClientSessionEvent, LockEvent
from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost


class LossReportedOnce(Checker):
    name = "loss_reported_once"
    trigger = CheckTrigger.COORDINATION_EVENTS

    def __init__(self, event_log: MergedEventLog) -> None:
        self._event_log = event_log
        self._held: dict[int, LockEvent] = {}
        self._released: set[int] = set()
        self._ended: set[str] = set()

    def step(self, host: SimHost) -> None:  # noqa: ARG002 - the check is cluster-wide
        for index, _, event in self._event_log.new:
            if isinstance(event, ClientSessionEvent):
                self._on_session_event(index, event)
            elif isinstance(event, LockEvent) and event.kind != "proclaimed":
                self._on_holder_event(index, event)

    def _on_session_event(self, index: int, event: ClientSessionEvent) -> None:
        if event.kind == "opened":
            self._ended.discard(event.session)
        elif event.session in self._ended:
            raise Violation(self.name, f"log entry {index} reports the end of session {event.session} a second time")
        else:
            self._ended.add(event.session)

    def _on_holder_event(self, index: int, event: LockEvent) -> None:
        held_lock = f"{event.primitive} {event.name!r} held by session {event.lease}"
        if event.kind == "granted":
            self._held[event.number] = event
        elif event.number in self._released:
            raise Violation(
                self.name, f"log entry {index} reports the release of {held_lock} a second time ({event.kind})"
            )
        else:
            self._released.add(event.number)
            self._held.pop(event.number, None)

    def end(self) -> None:
        for event in self._held.values():
            if event.lease in self._ended:
                text = f"{event.primitive} {event.name!r} was not released when session {event.lease} ended"
                raise Violation(self.name, text)
