"""When a session ends, each thing that hung on it is told to be gone, once.

Law: a place ends once, and nothing is granted on a session that has ended. When all is settled, none that was granted
on such a session is left.
"""

from quorate.consensus.protocol.events import ClientSessionEvent, LockEvent
from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost


class LossReportedOnce:
    name = "loss_told_once"
    trigger = CheckTrigger.COORDINATION_EVENTS

    def __init__(self, story: MergedEventLog) -> None:
        self._event_log = story
        self._held: dict[int, LockEvent] = {}
        self._released: set[int] = set()
        self._ended: set[str] = set()

    def step(self, machine: SimHost) -> None:  # noqa: ARG002 - the story is of all
        for at, _, event in self._event_log.new:
            if isinstance(event, ClientSessionEvent):
                self._on_session_event(at, event)
            elif isinstance(event, LockEvent) and event.kind != "proclaimed":
                self._on_holder_event(at, event)

    def _on_session_event(self, at: int, event: ClientSessionEvent) -> None:
        if event.kind == "opened":
            self._ended.discard(event.session)
        elif event.session in self._ended:
            raise Violation(self.name, f"entry {at} tells the end of session {event.session} again")
        else:
            self._ended.add(event.session)

    def _on_holder_event(self, at: int, event: LockEvent) -> None:
        what = f"{event.primitive} {event.name!r} of {event.lease}"
        if event.kind == "granted":
            self._held[event.number] = event
        elif event.number in self._released:
            raise Violation(self.name, f"entry {at} tells again that {what} is gone: {event.kind}")
        else:
            self._released.add(event.number)
            self._held.pop(event.number, None)

    def end(self) -> None:
        for event in self._held.values():
            if event.lease in self._ended:
                text = (
                    f"nobody was told that {event.primitive} {event.name!r} of {event.lease} is gone with its session"
                )
                raise Violation(self.name, text)
