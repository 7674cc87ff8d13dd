"""Opening, appending to and reading the journals of workflows.

Invariant: a journal counts towards `Limits.live_bytes`. When its workflow ends, it moves to the history (see
`history/archive.py`).
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence

from quorate.consensus.fsm.lifecycle import transitions
from quorate.consensus.fsm.records.workflows import JournalChunk, WorkflowRecord
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import BLOCKED, SCHEDULED, Store
from quorate.consensus.fsm.store.tables import encode
from quorate.scheduling.model.journal import (
    Called,
    Ended,
    JournalEntry,
    JournalEvent,
    Observed,
    Signalled,
)
from quorate.scheduling.model.task import Task, TaskId


def find_open(store: Store, task: TaskId) -> WorkflowRecord | None:
    """Return the record of a workflow, or None if it has no journal, has ended or runs its failure handler."""
    record = store.workflows.journals.records.get(task)
    return None if record is None or record.is_closed else record


def open_journal(store: Store, task: Task) -> WorkflowRecord:
    """Return the record of an unfinished task for changing it. Begin a journal if the task has no open one."""
    record = find_open(store, task.id)
    if record is None:
        # Delete any closed journal. One remains if the task has failed and then got a result from a minority partition.
        store.workflows.drop_journal(task.id)
        caller = find_caller(store, task)
        record = WorkflowRecord(task.id, depth=1 if caller is None else caller.depth + 1)
    # `put` also calls `touch`, which an existing record needs before it is changed.
    store.workflows.journals.put(record)
    return record


def find_caller(store: Store, task: Task) -> WorkflowRecord | None:
    """Return the record of the unfinished workflow that has called a task and awaits its outcome, if there is one."""
    parent = None if task.lineage is None else find_open(store, task.lineage.parent)
    return parent if parent is not None and task.id in parent.children else None


def mark_workflow(store: Store, task: Task) -> None:
    """Record in a task that it is a workflow, so that lists find it even after its journal and its code are gone.

    The role is "child" if a workflow in the same namespace awaits the task, and otherwise "top_level". It is set only
    once.
    """
    runtime = runtime_of(task)
    if runtime.workflow_role:
        return
    # A list of workflows covers one namespace. A child whose parent is in another must appear as a top-level workflow
    # there, because the list does not contain the parent.
    is_local = task.lineage is not None and task.lineage.parent_namespace == task.namespace
    runtime.workflow_role = "child" if is_local and find_caller(store, task) is not None else "top_level"


def append(store: Store, record: WorkflowRecord, event: JournalEvent, at_ms: int | None = None) -> None:
    """Add an event to an open journal, with the current time unless `at_ms` is given."""
    data = encode(JournalEntry(store.scheduling_ms if at_ms is None else at_ms, event))
    store.workflows.append_entry(record, data)
    # Senders add signals and deploys add observations, and neither may use up the room that the workflow needs for its
    # calls. Both kinds are therefore counted, so that `used_fraction` can subtract them from the journal's size.
    if isinstance(event, Signalled):
        record.signals += 1
        record.signal_bytes += len(data)
    elif isinstance(event, Observed):
        record.observations += 1
        record.observation_bytes += len(data)


def announce(store: Store, record: WorkflowRecord, event: JournalEvent) -> None:
    """Append an event that the workflow has not written itself, and notify its running attempt, if any."""
    # The peer sends the attempt the entries from the position in `journal_news` on. A suspended workflow (one with
    # `waiting_for`) has no attempt, and reads the event when it continues.
    if record.waiting_for is None:
        store.output.journal_news.setdefault(record.task, record.length)
    append(store, record, event)


def uncache(store: Store, record: WorkflowRecord) -> None:
    """Prevent any later attempt from continuing the function that a peer has cached.

    A peer can keep a suspended function in memory to avoid a replay. `cached_fence` names the attempt that left it.
    """
    if record.cached_fence:
        store.workflows.journals.touch(record.task)
        record.cached_fence = 0
        store.output.uncached.append(record.task)


def read(store: Store, record: WorkflowRecord, start: int, limit_bytes: int) -> list[JournalEntry]:
    """Return the entries from position `start`, up to the chunk that reaches `limit_bytes`."""
    chunks = store.workflows.chunks.records
    return read_chunks(record, lambda number: chunks[record.task, number], start, limit_bytes)


def read_all(store: Store, record: WorkflowRecord) -> list[JournalEntry]:
    return read(store, record, 0, record.size_bytes)


def read_chunks(
    record: WorkflowRecord, chunk_at: Callable[[int], JournalChunk], start: int, limit_bytes: int
) -> list[JournalEntry]:
    """Return a journal's entries from the position `start`, up to the end of the chunk that reaches `limit_bytes`.

    A journal is stored in numbered chunks of entries. `chunk_at` fetches a chunk, from the store or from an archive.
    """
    entries: list[JournalEntry] = []
    if start >= record.length:
        return entries
    # Find the chunk that contains `start`, which is the last chunk that begins at or before that position.
    first = bisect_right(range(record.chunks), start, key=lambda number: chunk_at(number).start) - 1
    for chunk in map(chunk_at, range(first, record.chunks)):
        entries += chunk.decode()[max(0, start - chunk.start) :]
        limit_bytes -= len(chunk.data)
        if limit_bytes <= 0:
            break
    return entries


def used_fraction(
    store: Store, record: WorkflowRecord, *, with_signals: bool = False, added: Sequence[int] = ()
) -> float:
    """Return the larger of the used fractions of a journal's limits on entries and bytes.

    A result of 1 means that the journal is full. `added` has the sizes of entries that are not yet appended.

    Pass `with_signals` to decide whether another signal fits. The signals in the journal and the backlog then count.
    They do not count otherwise, so that a sender cannot use up the room that the workflow needs for calls and
    compensations. Observations never count, because a deploy that adds a field to a result type adds one for every
    result, which must not fill the journal.
    """
    entries = record.length - record.observations + len(added)
    size_bytes = record.size_bytes - record.observation_bytes + sum(added)
    if with_signals:
        entries += record.backlog_signals
        size_bytes += record.backlog_bytes
    else:
        entries -= record.signals
        size_bytes -= record.signal_bytes
    return max(entries / store.bounds.journal_entries, size_bytes / store.bounds.journal_bytes)


def replace_entries(store: Store, record: WorkflowRecord, entries: Iterable[JournalEntry]) -> None:
    """Replace all entries of an open journal. The new ones keep their times.

    The counts of signals and observations are computed again. `signals_passed_on`, the number of signals that went to
    another run, is only reset to 0. The caller must restore it if `entries` still contains those signals.
    """
    store.workflows.clear_journal(record)
    record.signals = 0
    record.signal_bytes = 0
    record.observations = 0
    record.observation_bytes = 0
    record.signals_passed_on = 0
    for entry in entries:
        append(store, record, entry.event, entry.at_ms)


def list_submitted_children(entries: Sequence[JournalEntry]) -> dict[TaskId, str]:
    """Return the handler of each call for which a child was created."""
    ends = {(entry.event.call, entry.at_ms) for entry in entries if isinstance(entry.event, Ended)}
    handlers = {}
    for entry in entries:
        event = entry.event
        # A call can end without a task, for example if it is cancelled before its submission. One write then has both
        # its `Called` and its `Ended` entry, so the two have the same time.
        if isinstance(event, Called) and event.kind == "task" and (event.call, entry.at_ms) not in ends:
            handlers[event.call] = event.name
    return handlers


def find_outermost_workflow(store: Store, task: Task) -> Task:
    """Return the first unfinished workflow in the chain of calls that ends with a task, or else the task itself."""
    while (caller := find_caller(store, task)) is not None and caller.task in store.tasks.records:
        task = store.tasks.records[caller.task]
    return task


def deliver(store: Store, record: WorkflowRecord, event: JournalEvent) -> None:
    """Append an event to an open journal, and wake the workflow if it is suspended and not held."""
    announce(store, record, event)
    if record.waiting_for is not None and (task := store.tasks.records[record.task]).state in (SCHEDULED, BLOCKED):
        transitions.make_ready(store, task)
