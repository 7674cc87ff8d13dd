"""Lines are fair: nobody is served before one who came earlier and is at least as urgent.

Law: who asks for several things may be hurried on for the sake of those that wait for him (priority inheritance), so he
counts as the most urgent there is. Nobody else is lent anything, because he holds nothing while he waits.
"""

from quorate.consensus.protocol.events import LockEvent
from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord, ObservedAcquisition, PrimitiveKey
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost

MAX_PRIORITY = 100


class WaitQueueOrder:
    name = "nobody_overtakes"
    trigger = CheckTrigger.COORDINATION_EVENTS

    def __init__(self, story: MergedEventLog, parties: CoordinationRecord) -> None:
        self._event_log = story
        self._acquisitions = parties.acquisitions
        self._served: dict[PrimitiveKey, dict[int, int]] = {}
        """By urgency, the latest comer who has been served: numbers rise with arrival."""
        self._known: set[int] = set()
        """Places that were served."""

    def step(self, machine: SimHost) -> None:  # noqa: ARG002 - the story is of all
        for at, _, event in self._event_log.new:
            if isinstance(event, LockEvent) and event.number not in self._known:
                wish = self._acquisitions.get(event.lease)
                if wish is not None:
                    self._on_first_event(at, event, wish)

    def _on_first_event(self, at: int, event: LockEvent, wish: ObservedAcquisition) -> None:
        """Until now that place has waited."""
        self._known.add(event.number)
        if event.primitive == "ring":
            return  # there turns go round
        if event.fence and event.kind != "granted":
            return  # it was served in an entry that nobody was left to tell of
        served = self._served.setdefault((event.primitive, event.namespace, event.name), {})
        for urgency, number in served.items():
            if urgency <= wish.priority and number > event.number:
                text = f"{event.lease} waited for {wish} until entry {at}; one that came later was served before"
                raise Violation(self.name, text)
        if event.kind == "granted":
            urgency = wish.priority if len(wish.names) == 1 else MAX_PRIORITY
            served[urgency] = max(served.get(urgency, 0), event.number)

    def end(self) -> None:
        """Every place has been judged when it was served, or given up."""
