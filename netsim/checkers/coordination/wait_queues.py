"""Check that no waiter acquires a lock before an earlier waiter of equal or higher priority.

Priority inheritance is the exception. A client that requests several locks can hold one while it waits for another, and
then inherits the priority of the clients that it blocks. The checker therefore allows such a client to overtake any
waiter.
"""

from quorate.consensus.protocol.events import LockEvent
from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord, ObservedAcquisition, PrimitiveKey
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost

MAX_PRIORITY = 100


class WaitQueueOrder(Checker):
    name = "wait_queue_order"
    trigger = CheckTrigger.COORDINATION_EVENTS

    def __init__(self, event_log: MergedEventLog, record: CoordinationRecord) -> None:
        self._event_log = event_log
        self._acquisitions = record.acquisitions
        self._served: dict[PrimitiveKey, dict[int, int]] = {}
        """For each lock and priority, the arrival number of the newest waiter that has acquired the lock."""
        self._dequeued: set[int] = set()
        """The numbers of the acquire requests that are no longer waiting for a lock."""

    def step(self, host: SimHost) -> None:  # noqa: ARG002 - the check is cluster-wide
        for index, _, event in self._event_log.new:
            if isinstance(event, LockEvent) and event.number not in self._dequeued:
                acquisition = self._acquisitions.get(event.lease)
                if acquisition is not None:
                    self._on_first_event(index, event, acquisition)

    def _on_first_event(self, index: int, event: LockEvent, acquisition: ObservedAcquisition) -> None:
        """When a waiter leaves the queue, check that no later waiter of equal or lower priority was served first."""
        self._dequeued.add(event.number)
        if event.primitive == "ring":
            return  # Token rings rotate instead of serving in order.
        if event.fence and event.kind != "granted":
            return  # This waiter got the lock, but the peer crashed before emitting that event.
        served = self._served.setdefault((event.primitive, event.namespace, event.name), {})
        for priority, number in served.items():
            if priority <= acquisition.priority and number > event.number:
                text = (
                    f"client {event.lease} was still waiting for {acquisition} at log entry {index}, but a "
                    "later waiter of equal or lower priority had already acquired it"
                )
                raise Violation(self.name, text)
        if event.kind == "granted":
            priority = acquisition.priority if len(acquisition.names) == 1 else MAX_PRIORITY
            served[priority] = max(served.get(priority, 0), event.number)
