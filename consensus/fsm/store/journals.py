"""The storage of workflow journals.

Invariants:
- Entries are stored encoded, in small chunks. An append changes only the last chunk, so its cost, including that of
  the state hash and of a snapshot in progress, does not depend on the length of the journal.
- A journal counts towards `Limits.live_bytes`. When its workflow ends, it moves to the history (see `archive.py`).
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence

import msgspec
from msgspec.structs import replace

from quorate.consensus.fsm.records.workflows import AbandonedChildren, JournalChunk, WorkflowRecord
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import encode
from quorate.consensus.fsm.store.throttles import held_key_of
from quorate.conversion.blobs import REFERENCE_MARKER
from quorate.scheduling.model.journal import (
    Called,
    Ended,
    JournalEntry,
    JournalEvent,
    Observed,
    Raised,
    Signalled,
    find_failure,
)
from quorate.scheduling.model.retries import RetryPoint, select_names
from quorate.scheduling.model.runtime import TaskRuntime
from quorate.scheduling.model.task import State, Task, TaskId

CHUNK_BYTES = 2_048

_decode = msgspec.msgpack.Decoder(list[JournalEntry]).decode


def find_open(store: Store, task: TaskId) -> WorkflowRecord | None:
    """Return the record of a workflow that has not ended."""
    record = store.workflows.records.get(task)
    return None if record is None or record.is_closed else record


def open_journal(store: Store, task: Task) -> WorkflowRecord:
    """Return the record of an unfinished task for changing it. Begin a journal if the task has no open one."""
    record = find_open(store, task.id)
    if record is None:
        drop(store, task.id)  # The task may have failed and have been given a result from a minority partition.
        parent = None if task.lineage is None else find_open(store, task.lineage.parent)
        depth = parent.depth + 1 if parent is not None and task.id in parent.children else 1
        record = WorkflowRecord(task.id, depth)
    store.workflows.put(record)
    return record


def mark_workflow(store: Store, task: Task) -> None:
    """Record in a task that it is a workflow, so that lists find it even after its journal and its code are gone."""
    runtime = runtime_of(task)
    if runtime.workflow_role:
        return
    runtime.workflow_role = "top_level"
    if task.lineage is None or (parent := find_open(store, task.lineage.parent)) is None:
        return
    # A list covers one namespace, and must show a workflow whose parent it cannot show.
    if task.id in parent.children and task.lineage.parent_namespace == task.namespace:
        runtime.workflow_role = "child"


def append(store: Store, record: WorkflowRecord, event: JournalEvent, at_ms: int | None = None) -> None:
    data = encode(JournalEntry(store.scheduling_ms if at_ms is None else at_ms, event))
    store.workflows.touch(record.task)
    last = store.journal_chunks.records.get((record.task, record.chunks - 1))
    if last is None or len(last.data) + len(data) > CHUNK_BYTES:
        # msgspec leaves spare capacity in its result, which the copy omits.
        store.journal_chunks.put(JournalChunk(record.task, record.chunks, record.length, 1, bytes(memoryview(data))))
        record.chunks += 1
    else:
        store.journal_chunks.touch((record.task, last.number))
        last.count, last.data = last.count + 1, last.data + data
        if REFERENCE_MARKER in data:
            store.blob_index.count(record.task, data, 1)
    record.length += 1
    record.size_bytes += len(data)
    store.live_bytes += len(data)
    if isinstance(event, Signalled):
        record.signals += 1
        record.signal_bytes += len(data)
    elif isinstance(event, Observed):
        record.observations += 1
        record.observation_bytes += len(data)


def announce(store: Store, record: WorkflowRecord, event: JournalEvent) -> None:
    """Append an event that the workflow has not written itself, so that its running attempt must be told."""
    if record.waiting_for is None:
        store.output.journal_news.setdefault(record.task, record.length)
    append(store, record, event)


def uncache(store: Store, record: WorkflowRecord) -> None:
    """Prevent any later attempt from continuing the function that a peer has cached."""
    if record.cached_fence:
        store.workflows.touch(record.task)
        record.cached_fence = 0
        store.output.uncached.append(record.task)


def read(store: Store, record: WorkflowRecord, start: int, limit_bytes: int) -> list[JournalEntry]:
    """Return the entries from position `start`, up to the chunk that reaches `limit_bytes`."""
    chunks = store.journal_chunks.records
    return read_chunks(record, lambda number: chunks[record.task, number], start, limit_bytes)


def read_chunks(
    record: WorkflowRecord, chunk_at: Callable[[int], JournalChunk], start: int, limit_bytes: int
) -> list[JournalEntry]:
    """Like `read`, but for a journal whose chunks can be anywhere."""
    entries: list[JournalEntry] = []
    if start >= record.length:
        return entries
    first = bisect_right(range(record.chunks), start, key=lambda number: chunk_at(number).start) - 1
    for chunk in map(chunk_at, range(first, record.chunks)):
        entries += _decode_chunk(chunk)[max(0, start - chunk.start) :]
        limit_bytes -= len(chunk.data)
        if limit_bytes <= 0:
            break
    return entries


def _decode_chunk(chunk: JournalChunk) -> list[JournalEntry]:
    return _decode(b"\xdc" + chunk.count.to_bytes(2) + chunk.data)


def list_chunks(store: Store, record: WorkflowRecord) -> list[JournalChunk]:
    return [store.journal_chunks.records[record.task, number] for number in range(record.chunks)]


def is_closed_journal(record: WorkflowRecord, chunks: Sequence[JournalChunk], task: TaskId) -> bool:
    """Return whether records from a command form a journal of `task` as `close` leaves it."""
    length = 0
    for number, chunk in enumerate(chunks):
        if (chunk.task, chunk.number, chunk.start) != (task, number, length) or not 0 < chunk.count <= CHUNK_BYTES:
            return False
        length += len(_decode_chunk(chunk))
    size_bytes = sum([len(chunk.data) for chunk in chunks])
    has_backlog = record.backlog or record.backlog_signals or record.backlog_bytes
    is_idle = record.is_closed and not (record.all_children or has_backlog) and record.waiting_for is None
    return is_idle and (record.task, record.chunks, record.length, record.size_bytes) == (
        task, len(chunks), length, size_bytes
    )  # fmt: skip


def used_fraction(
    store: Store, record: WorkflowRecord, *, with_signals: bool = False, added: Sequence[int] = ()
) -> float:
    """Return the larger of the used fractions of the limits on entries and bytes.

    Signals count only against further signals, so that a sender cannot take the room for calls and compensations.
    Observations do not count, so that a deploy which adds a field to every result cannot fill a journal.
    `added` has the sizes of entries that are not yet appended.
    """
    entries = record.length - record.observations + len(added)
    size_bytes = record.size_bytes - record.observation_bytes + sum(added)
    if with_signals:
        entries, size_bytes = entries + record.backlog_signals, size_bytes + record.backlog_bytes
    else:
        entries, size_bytes = entries - record.signals, size_bytes - record.signal_bytes
    return max(entries / store.bounds.journal_entries, size_bytes / store.bounds.journal_bytes)


def replace_entries(store: Store, record: WorkflowRecord, entries: Iterable[JournalEntry]) -> None:
    _drop_chunks(store, record)
    with store.workflows.edit(record):
        record.length = record.size_bytes = record.chunks = record.signals = record.signal_bytes = 0
        record.observations = record.observation_bytes = record.signals_passed_on = 0
    for entry in entries:
        append(store, record, entry.event, entry.at_ms)


def close(store: Store, task: Task, *, has_succeeded: bool) -> None:
    """Close a task's open journal, if any. Unless the workflow succeeded, cancel its children."""
    record = find_open(store, task.id)
    if record is None:
        return
    store.workflows.touch(task.id)
    uncache(store, record)
    runtime = runtime_of(task)
    if record.raised_type is None and record.cancellation is not None:
        runtime.note_obstacle("interrupted")
    if not has_succeeded:
        _prepare_retry(store, record, runtime)
    if record.children or record.earlier_children:
        _leave_children(store, task, record, has_succeeded=has_succeeded)
    runtime.summary = replace(
        runtime.summary, journal_length=record.length, progress=record.progress, unread_signals=record.unread_signals
    )
    with store.workflows.edit(record):
        record.children, record.waiting_for, record.hold, record.awaited = [], None, "", ()
        record.backlog, record.earlier_children = 0, []
        record.is_closed = True


def _prepare_retry(store: Store, record: WorkflowRecord, runtime: TaskRuntime) -> None:
    """Note in a workflow that is ending what a retry would do, so that a preview does not read its journal."""
    entries = read(store, record, 0, record.size_bytes)
    failure = find_failure(entries)
    if failure is not None and isinstance(failure.event, Raised):
        raised = failure.event
    else:  # The function was ended from outside, so it has not reported which of its calls were undone.
        calls = [entry.event for entry in entries if isinstance(entry.event, Called)]
        raised = Raised(point=RetryPoint(completed=select_names([call.name for call in calls if call.can_take_effect])))
    repeated = {*raised.repeated, *record.children}.difference(raised.discarded)
    children = list_submitted_children(entries).items()
    workflows = {call: name for call, name in children if call in repeated and store.is_workflow(name)}
    runtime.retry_outlook = replace(runtime.retry_outlook, point=raised.point, repeated_workflows=workflows)


def list_submitted_children(entries: Sequence[JournalEntry]) -> dict[TaskId, str]:
    """Return the handler of each call for which a child was created."""
    # A call that was never submitted ends in the write that records it.
    ends = {(entry.event.call, entry.at_ms) for entry in entries if isinstance(entry.event, Ended)}
    return {
        event.call: event.name
        for entry in entries
        if isinstance(event := entry.event, Called) and event.kind == "task" and (event.call, entry.at_ms) not in ends
    }


def _leave_children(store: Store, task: Task, record: WorkflowRecord, *, has_succeeded: bool) -> None:
    """Cancel the children of a workflow that ends. It keeps its throttle until the cancelled ones have stopped."""
    if has_succeeded:
        to_cancel, spared = [], record.all_children
    elif task.state is State.CANCELLED or record.cancellation is not None:
        to_cancel, spared = record.all_children, []
    else:
        to_cancel, spared = record.children, record.earlier_children  # A retry could not repeat the earlier ones.
    has_throttle = held_key_of(task) is not None
    stopping = [child for child in spared if has_throttle and _is_stopping(store.tasks.records.get(child))]
    if to_cancel or stopping:
        _abandon(store, task, to_cancel + stopping, to_cancel=to_cancel)


def _is_stopping(child: Task | None) -> bool:
    return child is None or (child.runtime is not None and child.runtime.is_cancelling)


def _abandon(store: Store, task: Task, children: list[TaskId], *, to_cancel: list[TaskId]) -> None:
    earlier = store.abandoned.records.get(task.id) or AbandonedChildren(task.id)
    children, to_cancel = children + earlier.children, to_cancel + earlier.to_cancel
    store.abandoned.put(AbandonedChildren(task.id, children, to_cancel, None, task.schedule, held_key_of(task)))


def drop(store: Store, task: TaskId) -> None:
    """Delete a task's journal, if it has one."""
    if task in store.workflows.records:
        _drop_chunks(store, store.workflows.drop(task))


def _drop_chunks(store: Store, record: WorkflowRecord) -> None:
    for number in range(record.chunks):
        store.journal_chunks.drop((record.task, number))


def find_outermost_workflow(store: Store, task: Task) -> Task:
    """Return the first unfinished workflow in the chain of calls that ends with a task, or else the task itself."""
    while task.lineage is not None:
        parent = store.tasks.records.get(task.lineage.parent)
        record = store.workflows.records.get(task.lineage.parent)
        if parent is None or record is None or task.id not in record.children:
            break
        task = parent
    return task
