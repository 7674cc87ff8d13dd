"""Check the notifications sent to clients that subscribe to events or wait for a task to finish.

Invariants:
- A subscriber reads every event once and in order, even if it resumes on another peer. Missing events are reported as a
  gap.
- A waiter is notified once, with an outcome that appears in the event log, even if it starts waiting long after the
  task ended.
"""

from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.client_record import GAP, ClientRecord, ObservedStream
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.checkers.core.liveness import LivenessChecker
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TERMINAL_STATES, Task, TaskId

EventPosition = tuple[int, int]
"""A log index and the event's position within that entry."""
BEGINNING = (0, 0)
"""The position before the first event."""
CATCH_UP_S = 5.0
"""Time within which a subscriber must catch up in a healthy cluster."""
LATE_WAITS = 50
"""Number of finished tasks that the final check waits for on every peer. Each wait must return immediately."""


class EveryEventOnce(LivenessChecker):
    name = "every_event_once"
    trigger = CheckTrigger.EVENTS

    def __init__(self, world: World, event_log: MergedEventLog, record: ClientRecord) -> None:
        super().__init__(world)
        self._event_log = event_log
        self._record = record
        self._next: dict[EventPosition, EventPosition] = {}
        """Maps the position of each event to the position of its successor."""
        self._last = BEGINNING
        self._last_event_at = 0.0
        self._checked: dict[int, int] = {}
        """Number of events already checked for each subscriber."""

    def step(self, host: SimHost) -> None:  # noqa: ARG002 - the check is cluster-wide
        for index, n, _ in self._event_log.new:
            self._next[self._last] = (index, n)
            self._last = (index, n)
        self._last_event_at = self._world.now
        self._check()

    def _check(self) -> None:
        for number, stream in enumerate(self._record.streams):
            checked = self._checked.get(number, 0)
            if checked < len(stream.events):
                self._checked[number] = len(stream.events)
                for position in range(checked, len(stream.events)):
                    self._check_event(number, stream, position)

    def _check_event(self, number: int, stream: ObservedStream, position: int) -> None:
        received = stream.events[position]
        if received is GAP:
            return
        index, n, summary = received
        known = self._event_log.events_at(index)
        if known is not None and (n >= len(known) or known[n] != summary):
            raise Violation(
                self.name,
                (
                    f"subscriber {number} received {summary} as event {n} of log entry {index}, but the log "
                    "has no such event there"
                ),
            )
        before = stream.events[position - 1] if position else (*BEGINNING, summary)
        if before is GAP:
            before = next(
                (item for item in reversed(stream.events[:position]) if item is not GAP), (*BEGINNING, summary)
            )
            if (index, n) <= before[:2]:
                raise Violation(
                    self.name,
                    (
                        f"subscriber {number} read events out of order: event {index}.{n} came after event "
                        f"{before[0]}.{before[1]}"
                    ),
                )
            return
        expected = self._next.get(before[:2])
        if (index, n) != expected:
            raise Violation(
                self.name,
                (
                    f"subscriber {number} read event {index}.{n} directly after event "
                    f"{before[0]}.{before[1]} and was not notified of missing events; expected "
                    f"{_format_position(expected)}"
                ),
            )

    def outstanding(self) -> str:
        for number, stream in enumerate(self._record.streams):
            following = self._next.get(stream.position)
            if following is not None and not (stream.events and stream.events[-1] is GAP):
                index, n = stream.position
                return (
                    f"subscriber {number} stopped at event {index}.{n} and has not read {_format_position(following)}"
                )
        return ""

    def end(self) -> None:
        self._check()
        if self._world.now > self._last_event_at + CATCH_UP_S:
            super().end()


def _format_position(position: EventPosition | None) -> str:
    return "nothing" if position is None else f"{position[0]}.{position[1]}"


class WaitResults(LivenessChecker):
    name = "wait_results"
    trigger = CheckTrigger.EVENTS

    def __init__(self, world: World, event_log: MergedEventLog, record: ClientRecord) -> None:
        super().__init__(world)
        self._event_log = event_log
        self._record = record
        self._outcomes: dict[TaskId, list[tuple[str, int, int]]] = {}

    def step(self, host: SimHost) -> None:  # noqa: ARG002 - the check is cluster-wide
        for _, event in self._event_log.tasks:
            if event.state in TERMINAL_STATES:
                self._outcomes.setdefault(event.task, []).append(_outcome_of(event.record))

    def end(self) -> None:
        """Check the outcome sent to each waiting client, and that waiting for a finished task returns immediately."""
        for wait in self._record.waits:
            if wait.calls > 1:
                raise Violation(
                    self.name, f"a waiter on peer {wait.peer} for task {wait.task} was notified {wait.calls} times"
                )
            if wait.record is not None and _outcome_of(wait.record) not in self._outcomes.get(wait.task, []):
                raise Violation(
                    self.name,
                    (
                        f"a waiter on peer {wait.peer} for task {wait.task} received the state "
                        f"{wait.record.state} with fencing token {wait.record.fence}, but the log has "
                        f"{self._outcomes.get(wait.task)}"
                    ),
                )
        for task in list(dict.fromkeys(wait.task for wait in self._record.waits))[-LATE_WAITS:]:
            self._check_late_wait(task)

    def _check_late_wait(self, task: TaskId) -> None:
        for host in self._world.live():
            assert host.peer is not None
            received: list[Task | None] = []
            host.peer.wait(task, received.append)()
            if task in self._record.purge_requested:
                continue
            if task in self._outcomes and [_outcome_of(item) for item in received if item] != self._outcomes[task][-1:]:
                raise Violation(
                    self.name,
                    (
                        f"a client that waited on peer {host.id} for the already finished task {task} "
                        f"received {received} instead of the final outcome"
                    ),
                )


def _outcome_of(record: Task) -> tuple[str, int, int]:
    return str(record.state), record.fence, record.ended_stamp
