"""Merge the events of all peers into one sequence in log order.

An event is added when the first peer emits it. Peers emit no events for entries that they receive in a snapshot.

Invariant: all peers emit the same events for the same log entry.
"""

from collections.abc import Sequence
from itertools import groupby
from operator import attrgetter

from quorate.consensus.protocol.events import (
    BarrierEvent,
    ClientSessionEvent,
    Event,
    LockEvent,
    OccurrenceEvent,
    PeerFailureEvent,
    RolloutEvent,
    SessionEvent,
    TaskEvent,
    ValueEvent,
)
from quorate.consensus.replica.reactor import IndexedEvent
from quorate.netsim.checkers.core.client_record import EventSummary
from quorate.netsim.checkers.core.invariant import CheckTrigger, Invariant
from quorate.netsim.world.host import SimHost
from quorate.scheduling.model.task import TaskId

COORDINATION_EVENT_TYPES = ClientSessionEvent | BarrierEvent | LockEvent
MAX_ENTRIES = 50_000
"""Number of log entries whose events are retained for comparison."""


def summarize_event(event: Event) -> EventSummary:
    if isinstance(event, TaskEvent):
        return event.kind, event.task, event.fence, event.peer
    if isinstance(event, SessionEvent | PeerFailureEvent):
        return event.kind, event.peer, event.incarnation, ""
    if isinstance(event, OccurrenceEvent):
        return event.kind, event.schedule, event.occurrence_ms, event.namespace
    if isinstance(event, LockEvent):
        return event.kind, event.name, event.fence, event.lease
    if isinstance(event, BarrierEvent):
        return event.kind, event.name, event.number, event.primitive
    if isinstance(event, ClientSessionEvent):
        return event.kind, event.session, 0, ""
    if isinstance(event, ValueEvent):
        return event.kind, event.name, event.version, event.namespace
    if isinstance(event, RolloutEvent):
        return event.kind, event.name, 0, event.new
    return event.kind, event.name, 0, event.breaker


class MergedEventLog(Invariant):
    name = "equal_events"
    trigger = CheckTrigger.STATE_CHANGE

    pending: list[tuple[str, Sequence[IndexedEvent]]] = []
    """Events that peers have emitted since the last check."""
    summaries: dict[int, list[EventSummary]] = {}
    """The events of the latest `MAX_ENTRIES` log entries that had any, by log index."""
    last_index: int = 0
    """Index of the last log entry that produced events."""
    new: list[IndexedEvent] = []
    """The events that were first emitted in the event loop iteration that is being checked, in log order."""
    tasks: list[tuple[int, TaskEvent]] = []
    """The task events in `new`, each with its log index."""
    has_coordination_events: bool = False
    """Whether `new` contains events about client sessions, locks or barriers."""
    accepted: dict[TaskId, int] = {}
    """The log index at which each task was accepted."""

    def watch(self, host: SimHost) -> None:
        """Subscribe to a process before its first step, in which it may replay its log.

        Subscribing later would deliver buffered events, whose task records lack fields that the checkers read. The
        events are checked after the step, because a `Violation` must not be raised inside the peer's own code.
        """
        host.live_peer.subscribe((0, 0), lambda events: self.pending.append((host.id, events)))

    def step(self, _host: SimHost) -> None:
        if self.new:
            self.new = []
            self.tasks = []
            self.has_coordination_events = False
        if self.pending:
            pending = self.pending
            self.pending = []
            for peer, events in pending:
                for _, entry in groupby(events, key=attrgetter("at")):
                    self._merge(peer, list(entry))

    def _merge(self, peer: str, events: Sequence[IndexedEvent]) -> None:
        index = events[0].at
        if index > self.last_index:
            self.last_index = index
            self.summaries[index] = [summarize_event(indexed.event) for indexed in events]
            if len(self.summaries) > MAX_ENTRIES:
                del self.summaries[next(iter(self.summaries))]
            self.new.extend(events)
            for _, _, event in events:
                if isinstance(event, TaskEvent):
                    self.tasks.append((index, event))
                    if event.kind == "submitted":
                        self.accepted.setdefault(event.task, index)
                elif isinstance(event, COORDINATION_EVENT_TYPES):
                    self.has_coordination_events = True
            return
        first = self.summaries.get(index)
        if first is not None and first != [summarize_event(indexed.event) for indexed in events]:
            raise self.violation(f"peer {peer} emitted different events for log entry {index} than another peer")
