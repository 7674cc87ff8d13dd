"""Check that no waiter is served before an earlier waiter of equal or higher priority.

A client that requests several locks may inherit priority from the clients that wait for it, so the checker gives it the
maximum priority. Other clients hold nothing while they wait and cannot inherit priority.
"""

from quorate.consensus.protocol.events import LockEvent
from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord, ObservedAcquisition, PrimitiveKey
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost

MAX_PRIORITY = 100


class WaitQueueOrder:
    name = "wait_queue_order"
    trigger = CheckTrigger.COORDINATION_EVENTS

    def __init__(self, event_log: MergedEventLog, record: CoordinationRecord) -> None:
        self._event_log = event_log
        self._acquisitions = record.acquisitions
        self._served: dict[PrimitiveKey, dict[int, int]] = {}
        """For each lock and priority, the highest waiter number served. Numbers increase in arrival order."""
        self._dequeued: set[int] = set()
        """Waiters that have left the queue."""

    def step(self, host: SimHost) -> None:  # noqa: ARG002 - the check is cluster-wide
        for index, _, event in self._event_log.new:
            if isinstance(event, LockEvent) and event.number not in self._dequeued:
                acquisition = self._acquisitions.get(event.lease)
                if acquisition is not None:
                    self._on_first_event(index, event, acquisition)

    def _on_first_event(self, index: int, event: LockEvent, acquisition: ObservedAcquisition) -> None:
        """Check that a waiter that is leaving the queue was not overtaken."""
        self._dequeued.add(event.number)
        if event.primitive == "ring":
            return  # Token rings rotate instead of serving in order.
        if event.fence and event.kind != "granted":
            return  # The peer that applied the grant crashed before it emitted the event.
        served = self._served.setdefault((event.primitive, event.namespace, event.name), {})
        for priority, number in served.items():
            if priority <= acquisition.priority and number > event.number:
                text = f"{event.lease} waited for {acquisition} until entry {index} and was overtaken by a later waiter"
                raise Violation(self.name, text)
        if event.kind == "granted":
            priority = acquisition.priority if len(acquisition.names) == 1 else MAX_PRIORITY
            served[priority] = max(served.get(priority, 0), event.number)

    def end(self) -> None:
        """Do nothing. This checker needs no final check."""
