"""Moves data other than tasks from the replicated state to the history, and back for a retry.

A *named record* is looked up by the peer that proposes a command, like the idempotency key of a finished task. The
*archive* of an ended task holds its journal, its checkpoints and the results of its dependencies. A peer restores it
with `RestoreArchive` before it proposes a command that needs it.

Invariants:
- A new record stays in the replicated state for as long as a tombstone, and its removal raises `lookup_floor`.
- An ended task has a journal or checkpoints in the replicated state only while it has a complete `ArchiveCopy`. Copies
  expire within a minute, so the memory of a peer does not grow with the history. The exception is the copy in which
  an operator has chosen a checkpoint, which stays until the retry.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress

import msgspec

from quorate.consensus.fsm.history import retention
from quorate.consensus.fsm.records.archives import ArchiveCopy, RecentRecord, RestoredPart, TaskArchive
from quorate.consensus.fsm.records.workflows import JournalChunk, WorkflowRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import encode
from quorate.consensus.fsm.store.workflows import CHUNK_BYTES
from quorate.consensus.protocol.codec import DECODE_ERRORS
from quorate.consensus.protocol.commands import FinishedDependency, Rejection, RestoreArchive
from quorate.conversion.blobs import BlobId, find_blobs
from quorate.scheduling.model.footprint import Footprint
from quorate.scheduling.model.history import ArchivedRecord
from quorate.scheduling.model.task import Task, TaskId

PART_BYTES = 256 * 1024
"""The size of the rows into which an archive is split, so that each fits in a message or a command."""
RECENT_MS = 15_000
"""How long an ended task or a new record normally stays in the replicated state.

This is longer than the default request timeout, so a request in flight rarely has to repeat its history lookup.
"""
RECENT_STEP_MS = 1_000
"""Removal times are rounded up to this interval, so that one log entry removes many records."""
RESTORED_MS = 60_000
"""How long a restored archive waits for its next part, or for the command that needs it."""

decode_archive = msgspec.msgpack.Decoder(TaskArchive).decode


def removal_time(store: Store) -> int:
    """Return the cluster monotonic time at which something that enters the history now leaves the replicated state."""
    return ((store.now.elapsed + RECENT_MS) // RECENT_STEP_MS + 1) * RECENT_STEP_MS


# --- named records


def put(
    store: Store,
    name: str,
    namespace: str,
    task: TaskId,
    data: bytes,
    *,
    is_failure: bool = False,
    blobs: Iterable[BlobId] = (),
) -> None:
    """Add a named record to the history. It hides any older record with that name, and keeps `blobs` while it lasts.

    The record is purged together with `task`. With `is_failure`, it is retained for as long as failed tasks are.
    """
    footprint = retention.footprint_of(_add_row(store, namespace, is_failure, task, name, data))
    retention.count_rows(store, footprint)
    retention.retain_blobs(store, task, (footprint,), blobs)
    retention.enforce_limits(store)


def find_recent(store: Store, name: str) -> ArchivedRecord | None:
    """Return the newest record with a name, if it is still in the replicated state."""
    end_seqs = store.history.recent_names.get(name)
    return store.history.recent_records.records[end_seqs[-1]].row if end_seqs else None


def expire_recent(store: Store, timer: tuple[int, int]) -> None:
    """Remove an archived record from the replicated state. From now on, only a search of the history finds it.

    `timer` is the record's item in the index `recent_expiry`. The removal is postponed while the record's name is the
    idempotency key of a staged task, which is created later if its parent's attempt commits.
    """
    _, end_seq = timer
    recent_records = store.history.recent_records
    recent = recent_records.records[end_seq]
    if recent.row.name in store.staging.index.keys:
        # Housekeeping will create the staged task, and cannot search the history for its key.
        recent_records.put(msgspec.structs.replace(recent, until_elapsed=removal_time(store)))
        return
    recent_records.drop(end_seq)
    # Reject from now on the commands whose proposer searched its history before this record existed.
    store.now.lookup_floor = max(store.now.lookup_floor, recent.index)


def _add_row(store: Store, namespace: str, is_failure: bool, task: TaskId, name: str, data: bytes) -> ArchivedRecord:
    """Add a row to the history, and keep a copy in the replicated state for a short time (see `removal_time`).

    The caller must pass the row's footprint to `retention.count_rows`, so that it counts against the history's limits.
    """
    store.now.end_seq += 1
    row = ArchivedRecord(store.now.end_seq, retention.current_age(store), namespace, is_failure, task, name, data)
    store.history.recent_records.put(RecentRecord(row, store.now.index, removal_time(store)))
    store.output.archived.append(row)
    return row


# --- the archives of tasks


def save(store: Store, task: Task, dependencies: list[FinishedDependency]) -> list[BlobId]:
    """Add the archive of a task that is ending to the history, if it needs one. Return the blobs that it refers to.

    This sets `task.archive`. `dependencies` has the outcomes that a retry of a failed task needs.
    """
    workflow = store.workflows.journals.records.get(task.id)
    checkpoints = store.checkpoints.records.get(task.id)
    if workflow is None and checkpoints is None and not dependencies:
        return []
    chunks = [] if workflow is None else store.workflows.list_chunks(workflow)
    archive = TaskArchive(workflow, chunks, checkpoints, dependencies)
    data = encode(archive)
    task.archive = _add_parts(store, task, data)
    # The journal and the checkpoints stay in the replicated state for a short time. `ArchiveCopy` records until when.
    copy = ArchiveCopy(task.id, task.archive.first_seq, removal_time(store), len(data), dependencies=dependencies)
    store.history.archive_copies.put(copy)
    # A journal can be large, so it is searched only in a cluster that has blobs.
    return _find_blobs_in(archive) if store.blobs.records else []


def _add_parts(store: Store, task: Task, data: bytes) -> Footprint:
    """Split an encoded archive into rows of the history, and return their footprint."""
    # The parts have an empty name, because they are found by their footprint in `task.archive`.
    parts = [
        _add_row(store, task.namespace, task.is_failure, task.id, "", data[offset : offset + PART_BYTES])
        for offset in range(0, len(data), PART_BYTES)
    ]
    size_bytes = sum([retention.footprint_of(part).size_bytes for part in parts])
    footprint = Footprint(parts[0].end_seq, parts[-1].end_seq, task.namespace, task.is_failure, size_bytes)
    retention.count_rows(store, footprint)
    return footprint


def _find_blobs_in(archive: TaskArchive) -> list[BlobId]:
    """Return the blobs to which the journal, the dependencies' results and the checkpoints of an archive refer."""
    values = [chunk.data for chunk in archive.chunks]
    values += [dependency.result or b"" for dependency in archive.dependencies]
    if archive.checkpoints is not None:
        values += [saved.state for saved in archive.checkpoints.saved]
    return find_blobs(b"".join(values))


def _find_started_copy(store: Store, task: TaskId, footprint: Footprint | None) -> ArchiveCopy | None:
    """Return the complete or partial copy of the archive at `footprint`, or None.

    A task that fails, is retried and fails again gets a new archive. Copies are stored by task ID, so `first_seq` is
    compared to rule out a copy of the earlier archive.
    """
    copy = store.history.archive_copies.records.get(task)
    return copy if copy is not None and footprint is not None and copy.first_seq == footprint.first_seq else None


def find_copy(store: Store, task: Task) -> ArchiveCopy | None:
    """Return the copy of an ended task's archive, if it is complete."""
    copy = _find_started_copy(store, task.id, task.archive)
    return None if copy is None or copy.received_parts else copy  # Only a partial copy counts its parts.


def needs_restore(store: Store, task: Task) -> bool:
    """Return whether an ended task has an archive that is only in the history."""
    return task.archive is not None and find_copy(store, task) is None and retention.is_retained(store, task.archive)


def check_restored(store: Store, task: Task) -> None:
    """Reject a command whose proposer must first restore the archive of an ended task."""
    if needs_restore(store, task):
        raise Rejection("stale_lookup")


def count_received(store: Store, task: Task) -> int:
    """Return how many parts of an ended task's archive have been restored so far."""
    copy = _find_started_copy(store, task.id, task.archive)
    return 0 if copy is None else copy.received_parts


def restore(store: Store, command: RestoreArchive) -> None:
    """Add one part of an archive to its copy in the replicated state, and install the archive after the last part.

    An archive can be too large for one command, so a peer reads it from its history and proposes the parts in order.
    Several peers may do so at once, so any part other than the next one is ignored.
    """
    task = command.task
    footprint = command.archive
    if task in store.tasks.records or not retention.is_retained(store, footprint):
        return  # The task was retried or purged, or has expired, since the proposer read the archive.
    started = _find_started_copy(store, task, footprint)
    if started is not None and started.received_parts == 0:
        return  # The copy is already complete, which resets its count of parts.
    received = 0 if started is None else started.received_parts
    if command.number != received:
        return
    store.check_live_bytes(len(command.data))
    size_bytes = len(command.data) + (0 if started is None else started.size_bytes)
    copy = ArchiveCopy(task, footprint.first_seq, store.now.elapsed + RESTORED_MS, size_bytes)

    is_last_part = received + 1 >= len(footprint.end_seqs)
    if is_last_part:
        earlier_parts = [store.history.restored_parts.records[task, number].data for number in range(received)]
        archive = _decode_valid(task, [*earlier_parts, command.data])
        drop_copy(store, task)  # The complete copy replaces the parts.
        _install(store, copy, archive)
        return
    if started is None:
        drop_copy(store, task)  # The task may still have the copy of an earlier failure's archive.
    copy.received_parts = received + 1
    store.history.restored_parts.put(RestoredPart(task, received, command.data))
    store.history.archive_copies.put(copy)


def _decode_valid(task: TaskId, parts: Sequence[bytes]) -> TaskArchive:
    """Decode the archive that a command has supplied. Reject one that `save` cannot have written for `task`."""
    with suppress(*DECODE_ERRORS):
        archive = decode_archive(b"".join(parts))
        # A task that is not a workflow has no journal. An empty record in its place checks that it has no chunks.
        workflow = archive.workflow or WorkflowRecord(task, is_closed=True)
        has_own_checkpoints = archive.checkpoints is None or archive.checkpoints.task == task
        if has_own_checkpoints and workflow.task == task and _is_closed_journal(workflow, archive.chunks):
            return archive
    raise Rejection("malformed.history_record", field="data", task=task)


def _is_closed_journal(record: WorkflowRecord, chunks: Sequence[JournalChunk]) -> bool:
    """Return whether a record and its chunks agree, and describe a workflow that has ended.

    The archive comes from a command, so this checks what other code assumes: that the chunks are consecutive, that the
    record's totals match them, and that the workflow is not suspended and has no children or backlog.
    """
    length = 0
    for number, chunk in enumerate(chunks):
        is_next = (chunk.task, chunk.number, chunk.start) == (record.task, number, length)
        # No valid chunk has more than `CHUNK_BYTES` entries, and `decode` needs a `count` that fits in two bytes.
        if not is_next or not 0 < chunk.count <= CHUNK_BYTES:
            return False
        length += len(chunk.decode())
    size_bytes = sum([len(chunk.data) for chunk in chunks])
    if (record.chunks, record.length, record.size_bytes) != (len(chunks), length, size_bytes):
        return False
    has_backlog = record.backlog or record.backlog_signals or record.backlog_bytes
    return record.is_closed and not record.all_children and not has_backlog and record.waiting_for is None


def _install(store: Store, copy: ArchiveCopy, archive: TaskArchive) -> None:
    """Return an archive's journal and checkpoints to their tables, and store its dependency results in `copy`."""
    copy.dependencies = archive.dependencies
    store.history.archive_copies.put(copy)
    if archive.workflow is not None:
        store.workflows.journals.put(archive.workflow)
    for chunk in archive.chunks:
        store.workflows.chunks.put(chunk)
    if archive.checkpoints is not None:
        store.checkpoints.put(archive.checkpoints)


def keep_copy(store: Store, task: TaskId) -> None:
    """Keep the copy of a failed task's archive for the retention period of failures, or until a retry.

    An operator's choice of a checkpoint changes only the copy, because rows of the history never change. The choice
    would be lost if the copy expired as usual.
    """
    if (copy := store.history.archive_copies.records.get(task)) is not None:
        with store.history.archive_copies.edit(copy):
            copy.until_elapsed = store.now.elapsed + retention.retention_ms(store, is_failure=True)


def revive(store: Store, task: Task) -> None:
    """Delete the archive of a task that runs again. Its journal and checkpoints stay, if they were restored."""
    if find_copy(store, task) is None:
        # The replicated state has no complete copy of the archive. Delete a partial or outdated one with all its data.
        drop_copy(store, task.id)
    else:
        # Delete only the `ArchiveCopy` record, so that the task takes over the copy's journal and checkpoints.
        store.history.archive_copies.drop(task.id)
    if (checkpoints := store.checkpoints.records.get(task.id)) is not None:
        with store.checkpoints.edit(checkpoints):
            checkpoints.is_closed = False
    if task.archive is not None:
        retention.delete_rows(store, task.archive)
    task.archive = None


def drop_copy(store: Store, task: TaskId) -> None:
    """Delete the copy of an ended task's archive, if there is one, with its parts, journal and checkpoints."""
    if task not in store.history.archive_copies.records:
        return
    for number in range(store.history.archive_copies.drop(task).received_parts):
        store.history.restored_parts.drop((task, number))
    store.workflows.drop_journal(task)
    if task in store.checkpoints.records:
        store.checkpoints.drop(task)


def expire_copy(store: Store, timer: tuple[int, TaskId]) -> None:
    _, task = timer
    drop_copy(store, task)
