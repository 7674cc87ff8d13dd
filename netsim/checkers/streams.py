"""Check what subscribers and waiters receive.

Invariants:
- A subscriber reads every event once and in order, even if it resumes on another peer. Missing events are reported as a
  gap.
- A waiter is notified once, with an outcome that appears in the event log, even if it starts waiting long after the
  task ended.
"""

from functools import partial

from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.checker import Checker, TaskEventChecker
from quorate.netsim.checkers.core.client_record import GAP, ObservedStream
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.world.host import SimHost
from quorate.scheduling.model.task import TERMINAL_STATES, Task, TaskId

EventPosition = tuple[int, int]
"""A log index and the event's position within that entry."""
BEGINNING = (0, 0)
"""The position before the first event."""
CATCH_UP_S = 5.0
"""Time within which a subscriber must catch up in a healthy cluster."""
LATE_WAITS = 50
"""Number of finished tasks that the final check waits for on every peer. Each wait must return immediately."""


class EveryEventOnce(Checker):
    trigger = CheckTrigger.EVENTS

    _next: dict[EventPosition, EventPosition] = {}
    """Maps the position of each event to the position of its successor."""
    _last: EventPosition = BEGINNING
    _last_event_at: float = 0.0

    def step(self, _host: SimHost) -> None:
        for index, n, _ in self.event_log.new:
            self._next[self._last] = (index, n)
            self._last = (index, n)
        self._last_event_at = self.world.now
        self._check()

    def _check(self) -> None:
        for number, stream in enumerate(self.record.streams):
            for position in range(len(stream.events) - len(self.unread(stream.events)), len(stream.events)):
                self._check_event(number, stream, position)

    def _check_event(self, number: int, stream: ObservedStream, position: int) -> None:
        received = stream.events[position]
        if received is GAP:
            return
        index, n, summary = received
        known = self.event_log.summaries.get(index)
        if known is not None and (n >= len(known) or known[n] != summary):
            raise self.violation(
                f"subscriber {number} received {summary} as event {n} of log entry {index}, but the log has no such "
                "event there"
            )
        before = stream.events[position - 1] if position else (*BEGINNING, summary)
        if before is GAP:
            before = next(filter(None, reversed(stream.events[:position])), (*BEGINNING, summary))
            if (index, n) <= before[:2]:
                raise self.violation(
                    f"subscriber {number} read events out of order: event {index}.{n} came after event "
                    f"{before[0]}.{before[1]}"
                )
            return
        expected = self._next.get(before[:2])
        if (index, n) != expected:
            raise self.violation(
                f"subscriber {number} read event {index}.{n} directly after event {before[0]}.{before[1]} and was not "
                f"notified of missing events; expected {_format_position(expected)}"
            )

    def outstanding(self) -> str:
        for number, stream in enumerate(self.record.streams):
            following = self._next.get(stream.position)
            if following is not None and not (stream.events and stream.events[-1] is GAP):
                index, n = stream.position
                return (
                    f"subscriber {number} stopped at event {index}.{n} and has not read {_format_position(following)}"
                )
        return ""

    def end(self) -> None:
        self._check()
        if self.world.now > self._last_event_at + CATCH_UP_S:
            super().end()


def _format_position(position: EventPosition | None) -> str:
    return "nothing" if position is None else f"{position[0]}.{position[1]}"


class WaitResults(TaskEventChecker):
    _outcomes: dict[TaskId, list[tuple[str, int, int]]] = {}

    def on_task_event(self, event: TaskEvent) -> None:
        if event.state in TERMINAL_STATES:
            self._outcomes.setdefault(event.task, []).append(_outcome_of(event.record))

    def end(self) -> None:
        """Check the outcome sent to each waiting client, and that waiting for a finished task returns immediately."""
        for wait in self.record.waits:
            if wait.calls > 1:
                raise self.violation(
                    f"a waiter on peer {wait.peer} for task {wait.task} was notified {wait.calls} times"
                )
            if wait.record is not None and _outcome_of(wait.record) not in self._outcomes.get(wait.task, []):
                raise self.violation(
                    f"a waiter on peer {wait.peer} for task {wait.task} received the state {wait.record.state} with "
                    f"fencing token {wait.record.fence}, but the log has {self._outcomes.get(wait.task)}"
                )
        for task in list(dict.fromkeys(wait.task for wait in self.record.waits))[-LATE_WAITS:]:
            self._check_late_wait(task)

    def _check_late_wait(self, task: TaskId) -> None:
        for host in self.world.live():
            received: list[Task | None] = []
            host.live_peer.wait(task, received.append)()
            if task in self.record.purge_requested:
                continue
            if task in self._outcomes and [_outcome_of(item) for item in received if item] != self._outcomes[task][-1:]:
                raise self.violation(
                    f"a client that waited on peer {host.id} for the already finished task {task} received {received} "
                    "instead of the final outcome"
                )


def _outcome_of(record: Task) -> tuple[str, int, int]:
    return str(record.state), record.fence, record.ended_stamp


SAMPLE_EVERY = 4
"""The checker samples one in this many accepted tasks, and waits on every peer for those tasks to finish."""


def _count_call(waits: dict[TaskId, int], task: TaskId, _record: Task | None) -> None:
    waits[task] += 1


class WaitersWoken(Checker):
    """Checks that clients waiting for a task are woken.

    Invariant: a waiting client's callback is called exactly once, as soon as its peer learns from a log entry or a
    snapshot that the task has ended. If the snapshot lacks the outcome, the peer learns it, or learns of a purge, from
    the history.
    """

    trigger = CheckTrigger.STATE_CHANGE

    _number: int = 0
    _waits: dict[str, dict[TaskId, int]] = {}
    """For each host and task, how many times the peer has called the checker's completion callback."""
    _sampled: list[tuple[int, TaskId]] = []
    """The tasks that the checker has chosen to wait for, each with the log index of its submission."""
    _registered: dict[str, int] = {}
    """For each host, the position in `_sampled` of the next task that the checker has to start waiting for."""
    _ended: set[TaskId] = set()
    """Tasks that have ended at least once."""

    def step(self, host: SimHost) -> None:
        current = self.progress.current
        if current.restarted or host.id not in self._waits:
            self._waits[host.id] = {}
            self._registered[host.id] = len(self._sampled)
        # The events come first, because this peer may be the first to apply the entry in which a task ended.
        for index, event in self.event_log.tasks:
            if event.kind == "submitted":
                self._number += 1
                if self._number % SAMPLE_EVERY == 0:
                    self._sampled.append((index, event.task))
            elif event.state in TERMINAL_STATES:
                self._ended.add(event.task)
        waits = self._waits[host.id]
        if waits and current.applied != current.applied_before:
            self._check(host, waits)
        if self._registered[host.id] < len(self._sampled):
            self._register_waiters(host, waits)

    def _register_waiters(self, host: SimHost, waits: dict[TaskId, int]) -> None:
        """Register a completion callback on this peer for each task in `_sampled` that the peer now knows about."""
        current = self.progress.current
        registered = self._registered[host.id]
        while registered < len(self._sampled) and self._sampled[registered][0] <= current.applied:
            task = self._sampled[registered][1]
            registered += 1
            if task in host.live_peer.machine.tasks:
                waits[task] = 0
                host.live_peer.wait(task, partial(_count_call, waits, task))
        self._registered[host.id] = registered

    def _check(self, host: SimHost, waits: dict[TaskId, int]) -> None:
        peer = host.live_peer
        live = peer.machine.tasks
        for task in [task for task in waits if task not in live]:
            if not waits[task] and not peer.replica.history_complete and peer.find(task) is None:
                continue  # The peer is still fetching the history.
            if (calls := waits.pop(task)) != 1:
                raise self.violation(
                    f"task {task} ended on peer {host.id}, but the client waiting for it was notified {calls} times "
                    "instead of once"
                )
        for task in [task for task, calls in waits.items() if calls and live[task].state not in TERMINAL_STATES]:
            if task not in self._ended:
                raise self.violation(
                    f"a client waiting on peer {host.id} for task {task} was notified before the task ended"
                )
            del waits[task]  # The task ended and was retried within one step.
