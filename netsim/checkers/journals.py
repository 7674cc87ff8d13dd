"""Check the journals of scripted workflows.

Invariants:
- A journal only grows until a restart, and has every acknowledged write. It has each call, outcome and signal once, and
  no outcome without its call.
- A workflow learns of the end of a child only when the child and its descendants have ended and stopped running.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from quorate.consensus.protocol.events import Event, SessionEvent, TaskEvent
from quorate.netsim.checkers.core.checker import Checker, EventChecker
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.world.host import SimHost
from quorate.scheduling.model.journal import (
    CallCancelled,
    Called,
    Ended,
    JournalEvent,
    Observed,
    Replied,
    Retried,
    Signalled,
    SignalsWithdrawn,
    Started,
)
from quorate.scheduling.model.task import TERMINAL_STATES, TaskId


def _as_written(event: JournalEvent) -> JournalEvent:
    """Return an event without what the state machine adds to a record or removes from it."""
    if isinstance(event, Replied):
        return replace(event, result=None, update_key="")
    return replace(event, peer="") if isinstance(event, Ended) else event


class JournalsConsistent(Checker):
    trigger = CheckTrigger.STATE_CHANGE

    def step(self, _host: SimHost) -> None:
        for task in self.world.workflows.rewritten:
            raise self.violation(f"an entry in the journal of workflow {task} has changed or disappeared")

    def end(self) -> None:
        log = self.world.workflows
        for task, journal in log.list_journals():
            for problem in _find_problems(journal):
                raise self.violation(f"the journal of workflow {task} {problem}")
        for observed in log.attempts.values():
            events = set(map(_as_written, log.journal_of(observed))) if observed.acknowledged else set()
            for record in (record for write in observed.acknowledged for record in write.records):
                if _as_written(record) not in events:
                    raise self.violation(f"the journal of {observed.attempt.task} lacks the acknowledged {record}")


def _is_reset_by_retry(event: JournalEvent) -> bool:
    return isinstance(event, CallCancelled) or (isinstance(event, Observed) and event.kind == "uncompensated")


def _find_problems(journal: list[JournalEvent]) -> Iterator[str]:
    earlier: set[JournalEvent] = set()
    unfinished: set[TaskId] = set()
    called: set[TaskId] = set()
    for event in journal:
        if isinstance(event, Called | CallCancelled | Signalled | Started | Observed | Replied) and event in earlier:
            yield f"has {event} twice"
        earlier.add(event)
        if isinstance(event, Retried):  # A repeated call can be cancelled again, and a saga can fail again.
            earlier = {each for each in earlier if not _is_reset_by_retry(each)}
        elif isinstance(event, SignalsWithdrawn):  # The next run can pass a signal back once this one is retried.
            earlier -= {journal[position] for position in event.positions}
        elif isinstance(event, Called):
            called.add(event.call)
            unfinished.add(event.call)
        elif isinstance(event, Ended | CallCancelled) and event.call not in called:
            yield f"has {event} without its call"
        elif isinstance(event, Ended) and event.call not in unfinished:
            yield f"has {event} after the end of that call"
        elif isinstance(event, Ended) and event.retry_ms is None:
            unfinished.remove(event.call)


class OutcomesWaitForCleanup(EventChecker):
    _children: dict[TaskId, list[TaskId]] = {}
    _unfinished: set[TaskId] = set()
    _claims: dict[int, TaskEvent] = {}
    """The claims whose peer still has its session, by fencing token."""
    _started: set[int] = set()

    def on_event(self, event: Event) -> None:
        if isinstance(event, SessionEvent) and event.kind in ("closed", "expired", "replaced"):
            self._claims = {fence: claim for fence, claim in self._claims.items() if claim.peer != event.peer}
        if not isinstance(event, TaskEvent):
            return
        if event.state in TERMINAL_STATES:
            self._unfinished.discard(event.task)
        else:
            self._unfinished.add(event.task)
        if event.kind == "running":
            self._claims[event.fence] = event
        elif event.kind == "submitted" and event.record.lineage is not None:
            self._children.setdefault(event.record.lineage.parent, []).append(event.task)

    def step(self, host: SimHost) -> None:
        if not self.world.conditions.workflows:
            return
        super().step(host)
        self._started.update([start.attempt.fence for start in self.unread(self.world.started_attempts)])
        self._started.difference_update([end.fence for end in self.unread(self.world.finished_attempts)])
        running = {self._claims[fence].task for fence in self._started if fence in self._claims}
        for parent, _, event in self.unread(self.world.workflows.appended):
            if not isinstance(event, Ended) or event.call not in self._children.get(parent, ()):
                continue
            for task in self._list_family(event.call):
                if task in self._unfinished or task in running:
                    raise self.violation(f"workflow {parent} got the outcome of {event.call} before {task} had stopped")

    def _list_family(self, task: TaskId) -> Iterator[TaskId]:
        yield task
        for child in self._children.get(task, ()):
            yield from self._list_family(child)
