"""What becomes of the unread signals of a workflow that restarts or ends.

Invariants:
- The unread signals that were sent with start go to the next run, in order and in the log entry that ends the workflow.
- The exception is a run that was started for such signals and has read no signal with start. It passes on only those
  that arrived later. Each further run thus uses up at least one signal, so the runs end when the senders stop.
- A run that a client cancels without force has not had its chance to read, and passes on all of them.
- A manual retry reads no signal that was passed on, and no update whose caller was told that it is unread.
"""

from collections import Counter
from itertools import chain
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from quorate.consensus.fsm.records.workflows import WorkflowRecord
from quorate.consensus.fsm.store import journals, updates
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import Store
from quorate.scheduling.model import ulid
from quorate.scheduling.model.journal import JournalEntry, Observed, Raised, Retried, Signalled, SignalsWithdrawn
from quorate.scheduling.model.task import NewTask, Task, TaskId, unique_key_of

_decode_start = msgspec.msgpack.Decoder(tuple[NewTask, bytes]).decode


class Backlog(NamedTuple):
    """The unread signals of a journal."""

    entries: list[JournalEntry]
    """The whole journal, if it has unread signals."""
    signals: dict[int, Signalled]
    """The unread signals by position, oldest first."""
    inherited: int
    """How many of the oldest signals with start may cause no further run."""


class Handover(NamedTuple):
    next_run: WorkflowRecord | None
    signals: list[Signalled]
    dropped: int


def read_backlog(store: Store, record: WorkflowRecord) -> Backlog:
    entries = journals.read(store, record, 0, record.size_bytes) if record.unread_signals else []
    withdrawals = [entry.event for entry in entries if isinstance(entry.event, SignalsWithdrawn)]
    withdrawn = {position for withdrawal in withdrawals for position in withdrawal.positions}
    unread: dict[int, Signalled] = {}
    counts, inherited = Counter[str](), record.signals_inherited
    for position, entry in enumerate(entries):
        signal = entry.event
        if not isinstance(signal, Signalled) or position in withdrawn:
            continue
        counts[signal.name] += 1
        if counts[signal.name] > record.signals_read.get(signal.name, 0):
            unread[position] = signal
        elif signal.start:
            inherited = 0
    return Backlog(entries, unread, inherited if unread else 0)


def list_unfinished_signals(store: Store, task: TaskId) -> list[Signalled]:
    """List the signals that the rerun of an ended workflow receives, oldest first.

    These are the unread ones that were not passed on, and those that the function had not finished with. Updates are
    omitted, because their callers have been told an outcome.
    """
    record = store.workflows.records.get(task)
    if record is None or not record.signals:
        return []
    signals: dict[int, Signalled] = {}
    unfinished: tuple[int, ...] | None = None
    for position, entry in enumerate(journals.read(store, record, 0, record.size_bytes)):
        match event := entry.event:
            case Signalled():
                signals[position] = event
            case SignalsWithdrawn():
                for withdrawn in event.positions:
                    signals.pop(withdrawn, None)
            case Raised():
                unfinished = event.unfinished_signals
            case Retried():
                unfinished = None
    unread = read_backlog(store, record).signals
    if unfinished is None:
        # The function was ended before it could report. It was working on the latest signal of each name.
        latest = {signal.name: position for position, signal in signals.items() if position not in unread}
        unfinished = tuple(latest.values())
    positions = {*unread, *unfinished}
    return [signal for position, signal in signals.items() if position in positions and not signal.update]


def find_receiver(store: Store, task: Task | NewTask, ending: TaskId) -> TaskId | None:
    """Return the oldest workflow other than `ending` that has the unique key of `task` and can still read a signal."""
    key = unique_key_of(task)
    if key is None:
        return None
    queued = (seq for _, seq in store.key_queues.get(key, ()))
    for seq in chain(store.unique_keys.get(key, ()), queued):
        holder = store.by_seq[seq]
        if holder.id != ending and not (holder.runtime is not None and holder.runtime.failing):
            return holder.id
    return None


def keep_inherited_signals(store: Store, task: Task) -> None:
    """Let a run pass on the signals that caused it, even if it reads none."""
    record = journals.find_open(store, task.id)
    if record is not None and record.signals_inherited:
        store.workflows.touch(task.id)
        record.signals_inherited = 0


def hand_over(store: Store, task: Task, record: WorkflowRecord, ending: str) -> Handover:
    """Settle the updates of a workflow that is ending, and return the signals that its next run must receive."""
    backlog = read_backlog(store, record)
    with_start = [position for position, signal in backlog.signals.items() if signal.start]
    passed = {position: backlog.signals[position] for position in with_start[backlog.inherited :]}
    refused = [position for position, signal in backlog.signals.items() if signal.update and position not in passed]
    signals, next_run = list(passed.values()), None
    store.workflows.touch(task.id)
    record.signals_inherited = 0  # After a manual retry, the dropped signals get another chance.
    if signals:
        next_run = _open_next_run(store, task, record, signals)
        runtime_of(task).next_run = next_run.task
        record.signals_passed_on += len(signals)
        _withdraw(store, record, backlog, SignalsWithdrawn(tuple(passed), next_run.task))
        for signal in signals:
            updates.move(store, signal.update, next_run.task)
    if refused:
        _withdraw(store, record, backlog, SignalsWithdrawn(tuple(refused)))
        for position in refused:
            updates.settle(store, backlog.signals[position].update, "unread", ending)
    updates.abandon(store, task.id, ending)
    return Handover(next_run, signals, len(with_start) - len(signals))


def _withdraw(store: Store, record: WorkflowRecord, backlog: Backlog, withdrawal: SignalsWithdrawn) -> None:
    journals.append(store, record, withdrawal)
    observations = [entry.event for entry in backlog.entries if isinstance(entry.event, Observed)]
    # A race shows a signal to the code without reading it, and a replay without that signal would take another path.
    seen = {observed.name for observed in observations if observed.kind == "signal"}
    if not record.obstacle and not seen.isdisjoint(map(str, withdrawal.positions)):
        record.obstacle = "signal_withdrawn"


def _open_next_run(store: Store, task: Task, record: WorkflowRecord, signals: list[Signalled]) -> WorkflowRecord:
    """Return the journal of the next run. Unless that run exists, queue the request of the oldest signal for it."""
    receiver = find_receiver(store, task, task.id)
    if receiver is not None:
        return journals.open_journal(store, store.tasks.records[receiver])
    request, types_digest = _decode_start(signals[0].start)
    run = ulid.derive(request.id, f"run/{task.seq}/{record.restarts}/{record.length}", store.now.id_key)
    while run in store.tasks.records or run in store.tombstones.records or run in store.workflows.records:
        run = ulid.derive(run, "run", store.now.id_key)
    store.next_runs.append((replace(request, id=run), types_digest))
    store.workflows.put(WorkflowRecord(run, signals_inherited=len(signals)))
    return store.workflows.records[run]
