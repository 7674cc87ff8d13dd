"""Check the journals of scripted workflows, and the replicated state that belongs to them.

Invariants:
- No journal has a record that only a revoked attempt wrote.
- A journal only grows until a restart, and has every acknowledged write. It has each call, outcome and signal once, and
  no outcome without its call.
- The journal of an unfinished workflow has its cancellation, also after a restart. A cancelled call cancels its child.
- A workflow learns of the end of a child only when the child and its descendants have ended and stopped running.
- A state that is restored from a snapshot has the same indexes as the original.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from operator import attrgetter

import msgspec
from msgspec.structs import replace

from quorate.consensus.fsm.records.sorted_index import SortedIndex
from quorate.consensus.fsm.snapshot import CorruptStateError, StoreLoader
from quorate.consensus.protocol.commands import AppendJournal, Finish, SetResult
from quorate.consensus.protocol.events import Event, SessionEvent, TaskEvent
from quorate.netsim.checkers.core.checker import Checker, EventChecker, LedgerChecker, TaskEventChecker
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.checkers.core.ledger import LedgerEntry
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.workflows import since_last
from quorate.scheduling.model.journal import (
    CallCancelled,
    Called,
    CancelRequested,
    Ended,
    JournalEvent,
    Observed,
    Replied,
    Retried,
    Signalled,
    SignalsWithdrawn,
    Started,
    Tick,
)
from quorate.scheduling.model.task import TERMINAL_STATES, State, TaskId

FINAL_WRITE = -1
"""Stands for the number of the write that is committed with the result of a workflow."""
RESTORE_EVERY = 4
"""The number of log entries between two restores."""
WORKFLOW_INDEXES = (
    "blob_index",
    "held.parked",
    "held.by_root",
    "history.copy_expiry",
    "history.recent_expiry",
    "history.recent_names",
    "live_bytes",
    "namespace_counts",
    "schedule_index",
    "stopping_counts",
    "history.recent_bytes",
    "workflows.abandoning",
    "workflows.backlog_index",
    "workflows.update_index",
)
"""The in-memory indexes of the `Store` that the commands of workflows change."""


def _as_written(event: JournalEvent) -> JournalEvent:
    """Return an event without what the state machine adds to a record or removes from it."""
    if isinstance(event, Replied):
        return replace(event, result=None, update_key="")
    return replace(event, peer="") if isinstance(event, Ended) else event


class JournalsFenced(LedgerChecker):
    _running: dict[TaskId, int] = {}
    _current: dict[tuple[TaskId, JournalEvent], set[tuple[int, int]]] = {}
    """For each record, the fencing tokens and numbers of the writes that had it before their attempt was revoked."""
    _revoked: set[tuple[TaskId, JournalEvent]] = set()

    def read(self, entry: LedgerEntry) -> None:
        for command in entry.commands:
            if isinstance(command, AppendJournal):
                self._read_write(command, command.number, command.records)
            elif isinstance(command, Finish):
                for op in command.ops:
                    if isinstance(op, SetResult) and op.final_write is not None:
                        self._read_write(command, FINAL_WRITE, op.final_write.records)
        for event in entry.tasks:
            self._running[event.task] = event.fence if event.state is State.RUNNING else 0

    def _read_write(self, command: AppendJournal | Finish, number: int, records: Iterable[JournalEvent]) -> None:
        for record in map(_as_written, records):
            if self._running.get(command.task) == command.fence:
                self._current.setdefault((command.task, record), set()).add((command.fence, number))
            elif not isinstance(record, Tick):  # The state machine appends these too.
                self._revoked.add((command.task, record))

    def end(self) -> None:
        counts = Counter((task, _as_written(event)) for task, _, event in self.world.workflows.appended)
        for key, count in counts.items():
            if key in self._revoked and count > len(self._current.get(key, ())):
                raise self.violation(f"a revoked attempt of {key[0]} appended {key[1]}")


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


class CancellationsDelivered(TaskEventChecker):
    _cancelling: set[TaskId] = set()
    _unfinished: set[TaskId] = set()

    def on_task_event(self, event: TaskEvent) -> None:
        if event.state in TERMINAL_STATES:
            self._cancelling.discard(event.task)
            self._unfinished.discard(event.task)
            return
        self._unfinished.add(event.task)
        if event.kind == "cancel_requested":
            self._cancelling.add(event.task)

    def step(self, host: SimHost) -> None:
        super().step(host)
        log = self.world.workflows
        # A peer that dies within a step has emitted events for entries that the copies of the journals still lack.
        if host.live_peer.machine.index < max(log.applied, self.event_log.last_index):
            return
        for task in sorted(self._cancelling & log.journals.keys()):
            journal = log.journals[task][max(log.journals[task])]
            if not any(isinstance(event, CancelRequested) for event in since_last(Retried, journal)):
                raise self.violation(f"workflow {task} was asked to cancel, but its journal has no such entry")
        for task, journal, event in self.unread(log.appended):
            if not isinstance(event, CallCancelled) or event.if_unstarted or Retried() in journal:
                continue
            if event.call in self._unfinished and event.call not in self._cancelling:
                raise self.violation(f"workflow {task} has cancelled its child {event.call}, which continues")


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


class IndexesRestored(Checker):
    """Restores a snapshot of the newest state. A peer does so only after a fault, and compares no indexes."""

    trigger = CheckTrigger.STATE_CHANGE

    _next_index: int = 0

    def step(self, host: SimHost) -> None:
        machine = host.live_peer.machine
        if machine.index < self._next_index:
            return
        try:
            snapshot = machine.begin_snapshot()
        except RuntimeError:
            return  # The peer is writing its own snapshot.
        self._next_index = machine.index + RESTORE_EVERY
        loader = StoreLoader()
        try:
            while (chunk := snapshot.chunk(1 << 30)) is not None:
                loader.feed(chunk)
            restored = loader.verified_store()
        except CorruptStateError as error:
            raise self.violation(
                f"the snapshot of peer {host.id} at index {machine.index} is invalid: {error}"
            ) from None
        for name in WORKFLOW_INDEXES:
            original = _dump(attrgetter(name)(machine._store))
            rebuilt = _dump(attrgetter(name)(restored))
            if original != rebuilt:
                raise self.violation(
                    f"at log index {machine.index}, peer {host.id} has the index {name} = {original}, but a restore "
                    f"gives {rebuilt}"
                )


def _dump(index: object) -> object:
    """Return the content of an index as values that can be compared."""
    if isinstance(index, SortedIndex):
        return list(index)
    if isinstance(index, dict):
        return {key: _dump(value) for key, value in index.items()}
    if isinstance(index, msgspec.Struct | str) or not hasattr(index, "__dict__"):
        return index
    return _dump(vars(index))
