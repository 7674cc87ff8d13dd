"""The story of the cluster: every event once, in the order of the log, and the same on every peer.

Law: an event stands in the story when the first peer tells it. It is told again by the others: then it must be the
same. What came to a peer inside a snapshot it does not tell.
"""

from collections.abc import Callable, Sequence
from itertools import groupby

from quorate.consensus.protocol.events import (
    BarrierEvent,
    ClientSessionEvent,
    Event,
    GroupEvent,
    LockEvent,
    OccurrenceEvent,
    PeerFailureEvent,
    RolloutEvent,
    SessionEvent,
    TaskEvent,
    ValueEvent,
)
from quorate.consensus.replica.reactor import IndexedEvent
from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.client_record import EventSummary
from quorate.netsim.checkers.core.progress import ProgressTracker
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.scheduling.model.task import TaskId

COORDINATION_EVENT_TYPES = ClientSessionEvent | BarrierEvent | LockEvent
MAX_ENTRIES = 50_000
"""Entries whose events are compared when they are told again."""


def summarize_event(event: Event) -> EventSummary:
    if isinstance(event, TaskEvent):
        return event.kind, event.task, event.fence, event.peer
    if isinstance(event, SessionEvent | PeerFailureEvent):
        return event.kind, event.peer, event.incarnation, ""
    if isinstance(event, GroupEvent):
        return event.kind, event.group, 0, event.outcome or event.phase
    if isinstance(event, OccurrenceEvent):
        return event.kind, event.schedule, event.occasion_ms, event.namespace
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


def _index(stamped: IndexedEvent) -> int:
    return stamped.at


class MergedEventLog:
    name = "equal_events"
    trigger = CheckTrigger.STATE_CHANGE

    def __init__(self, progress: ProgressTracker) -> None:
        self._progress = progress
        self.pending: list[tuple[str, Sequence[IndexedEvent]]] = []
        """What peers have told since the last look."""
        self._summaries: dict[int, list[EventSummary]] = {}
        self.last_index = 0
        """The last entry that was told."""
        self.new: list[IndexedEvent] = []
        """What this step has added, in the order of the log."""
        self.tasks: list[tuple[int, TaskEvent]] = []
        """Of that, what is told of tasks, each with its entry."""
        self.has_coordination_events = False
        """Whether anything of that is about programs outside, and what they hold or wait for."""
        self.accepted: dict[TaskId, int] = {}
        """The entry that accepted each task."""

    def step(self, machine: SimHost) -> None:
        now = self._progress.current
        if now.restarted and now.peer is not None:
            # From its start on: a new life may have applied what is in its log within its first step.
            now.peer.subscribe((0, 0), self._sink_of(machine.id))
        if self.new:
            self.new, self.tasks, self.has_coordination_events = [], [], False
        if self.pending:
            told, self.pending = self.pending, []
            for peer, events in told:
                if events and events[0].at == events[-1].at:  # as they mostly are, entry by entry
                    self._merge(peer, events)
                    continue
                for _, entry in groupby(events, key=_index):
                    self._merge(peer, list(entry))

    def events_at(self, index: int) -> Sequence[EventSummary] | None:
        """The events of an entry, if they are still compared."""
        return self._summaries.get(index)

    def _sink_of(self, peer: str) -> Callable[[Sequence[IndexedEvent]], None]:
        """What a peer tells is judged after its step: nothing is raised through its own code."""
        return lambda events: self.pending.append((peer, events))

    def _merge(self, peer: str, events: Sequence[IndexedEvent]) -> None:
        index = events[0].at
        if index > self.last_index:
            self.last_index = index
            self._summaries[index] = [summarize_event(stamped.event) for stamped in events]
            if len(self._summaries) > MAX_ENTRIES:
                del self._summaries[next(iter(self._summaries))]
            self.new.extend(events)
            for _, _, event in events:
                if isinstance(event, TaskEvent):
                    self.tasks.append((index, event))
                    if event.kind == "submitted":
                        self.accepted.setdefault(event.task, index)
                elif isinstance(event, COORDINATION_EVENT_TYPES):
                    self.has_coordination_events = True
            return
        first = self._summaries.get(index)
        if first is not None and first != [summarize_event(stamped.event) for stamped in events]:
            raise Violation(self.name, f"{peer} tells other events of entry {index} than the first peer that told them")

    def end(self) -> None:
        """Every event has been judged."""
