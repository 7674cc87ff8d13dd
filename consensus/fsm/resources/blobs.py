"""Register blobs, enforce their limits, and delete them when nothing refers to them.

Invariants:
- A command that refers to an unregistered blob is rejected, so the log orders every use against the deletion.
- A command is also rejected if a majority of the voters has not yet copied its blob. The proposer may have counted the
  copies of an earlier upload of that blob, which has been deleted.
- A blob is deleted only at the end of a log entry, so a reference can move from one record to another.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any

from quorate.consensus.fsm.codec import read_command
from quorate.consensus.fsm.history import archive, retention
from quorate.consensus.fsm.records.blobs import BlobRecord
from quorate.consensus.fsm.records.core import unpack_task
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol import commands
from quorate.consensus.protocol.commands import AddBlobs, Rejection, ReportBlobs
from quorate.consensus.protocol.commands.workflows import OutgoingSignal
from quorate.consensus.protocol.members import majority_of
from quorate.conversion.blobs import BlobId, find_blobs, namespace_of, size_of
from quorate.scheduling.model.effects import Checkpoint
from quorate.scheduling.model.journal import Ended, FinalWrite, Observed, Replied, Restart
from quorate.scheduling.model.task import NewTask, all_arguments

UPLOAD_MS = 600_000
"""How long an upload waits for a command that refers to it."""
ERASURE_UPLOAD_MS = 15_000
"""How much longer it waits once an erasure has begun. An unused upload can be a second copy of a purged value."""
_PARTS: dict[type, Callable[[Any], Iterable[object]]] = {
    NewTask: lambda task: [all_arguments(task), task.signal and task.signal.value],
    Checkpoint: lambda checkpoint: [checkpoint.state],
    Ended: lambda ended: [ended.result],
    Observed: lambda observed: [observed.value],
    OutgoingSignal: lambda signal: [signal.value],
    FinalWrite: lambda write: write.records,
    Replied: lambda replied: [replied.result],
    Restart: lambda restart: [restart.args],
    commands.AppendJournal: lambda append: [*append.records, append.tasks, append.signal, *append.effects],
    commands.Finish: lambda finish: finish.ops,
    commands.FinishedDependency: lambda found: [found.result],
    commands.OfflineResult: lambda result: [result.new, *result.ops],
    commands.Reconcile: lambda reconcile: reconcile.results,
    commands.RetryTask: lambda retry: [_read_arguments(retry.record), *retry.found],
    commands.SaveCheckpoint: lambda save: [save.checkpoint],
    commands.SendSignal: lambda signal: [signal.value],
    commands.SetResult: lambda outcome: [outcome.result, outcome.final_write],
    commands.SetSchedule: lambda schedule: [schedule.spec.task],
    commands.StageBatch: lambda batch: [batch.tasks],
    commands.StageTasks: lambda stage: [*stage.tasks, *stage.found],
    commands.Submit: lambda submit: [*submit.tasks, *submit.found],
}
"""Lists the stored values of each type that can have any, or the parts that contain them."""


def blobs_in(*parts: object) -> list[BlobId]:
    """Return the IDs of the blobs that the given commands, or parts of commands, refer to.

    Only an encoded value (`bytes`) can contain a reference. For each type that can hold such values, `_PARTS` has a
    function that lists the parts to search next, such as the tasks of a `Submit`. Other types are ignored.
    """
    found: list[BlobId] = []
    for each in parts:
        part = read_command(each.command) if isinstance(each, commands.IdempotentCommand) else each
        if isinstance(part, bytes):
            found += find_blobs(part)
        elif type(part) in _PARTS:
            found += blobs_in(*_PARTS[type(part)](part))
    return found


def _read_arguments(record: bytes) -> bytes:
    """Return the arguments of an encoded task. Its other fields, such as labels, may only look like references."""
    return all_arguments(unpack_task(record)) if record else b""


def check_registered(store: Store, blobs: Iterable[BlobId]) -> None:
    """Reject a command that refers to a blob which is unknown, or which a majority has yet to copy."""
    for blob in blobs:
        if blob not in store.blobs.records or store.blobs.records[blob].awaited:
            raise Rejection("unknown_blob", blob=blob)


def check_capacity(store: Store, namespace: str, size_bytes: int) -> None:
    """Reject a request if that many more bytes would exceed the cluster's limit or the namespace's quota."""
    index = store.blob_index
    settings = store.namespaces.records.get(namespace)
    limit = 0 if settings is None else settings.blob_bytes  # 0 means that the namespace has no quota.
    if limit > 0 and index.size_in(namespace) + size_bytes > limit:
        used = index.size_in(namespace)
        raise Rejection("quota.blobs", field="namespace", namespace=namespace, size=size_bytes, used=used, limit=limit)
    if index.size_bytes + size_bytes > store.bounds.blob_bytes:
        raise Rejection("blobs_full", size=size_bytes, limit=store.bounds.blob_bytes)


def add(store: Store, command: AddBlobs) -> None:
    """Register the new blobs among those that a peer has received, and count an upload of every received blob.

    An upload protects its blob from deletion until a command refers to the blob or the upload expires.
    A record's `awaited` field lists the voters until a majority of them has copied the blob.
    """
    sizes: Counter[str] = Counter()
    for blob in set(command.blobs) - store.blobs.records.keys():
        sizes[namespace_of(blob)] += size_of(blob)
    for namespace, size_bytes in sorted(sizes.items()):
        if size_bytes:  # A request that adds no bytes is accepted even if the namespace exceeds its quota.
            check_capacity(store, namespace, size_bytes)
    if sizes.total():  # The new blobs of all namespaces together must also fit within the cluster's limit.
        check_capacity(store, namespace="", size_bytes=sizes.total())
    for blob in command.blobs:
        record = store.blobs.records.get(blob)
        if record is None:
            record = BlobRecord(blob, store.now.index, awaited=command.voters)
            store.blobs.put(record)
        elif record.awaited:  # A majority has yet to copy the blob.
            store.blobs.touch(blob)
            record.awaited = command.voters  # The voters may have changed since the first upload.
        _count_upload(store, record, 1)
    # The peer that has received the upload holds the first copy.
    report(store, ReportBlobs(command.peer, command.disk, dict.fromkeys(command.blobs, True)))


def use_uploads(store: Store, blobs: Iterable[BlobId]) -> None:
    """End one pending upload for each blob reference in a command that has succeeded.

    A pending upload protects a blob from deletion until a command refers to the blob. From then on, the records that
    the command has created protect the blob.
    """
    for blob in blobs:
        record = store.blobs.records[blob]
        if record.uploads:
            _count_upload(store, record, -1)


def hasten_uploads(store: Store) -> None:
    """Make all pending uploads expire within `ERASURE_UPLOAD_MS`, because the peers must erase purged data from disk.

    A pending upload keeps its blob from being deleted, and that blob can be a copy of a purged value. A command that
    arrives after the deletion is rejected, and its sender uploads the blob again.
    """
    deadline = store.now.elapsed + ERASURE_UPLOAD_MS
    for record in [record for record in store.blobs.records.values() if record.until_elapsed > deadline]:
        with store.blobs.edit(record):
            record.until_elapsed = deadline


def _count_upload(store: Store, record: BlobRecord, change: int) -> None:
    """Add a pending upload of a blob if `change` is 1, or end one if it is -1.

    An upload is pending until a command refers to the blob. Meanwhile, it protects the blob from deletion, at most
    until `until_elapsed`. All pending uploads of a blob share that deadline, and each new upload extends it.
    """
    with store.blobs.edit(record):
        if change > 0:
            if record.until_elapsed <= store.now.elapsed:
                record.uploads = 0  # Expired uploads no longer count.
            record.until_elapsed = store.now.elapsed + UPLOAD_MS
        record.uploads += change
        if not record.uploads:
            record.until_elapsed = 0


def report(store: Store, command: ReportBlobs) -> None:
    """Record which blobs a peer has or has lost. A new blob becomes usable once a majority of the voters has it."""
    for blob, is_held in command.held.items():
        if (record := store.blobs.records.get(blob)) is not None:
            store.blobs.touch(blob)
            store.output.changed_blobs.append(blob)
            record.holders.pop(command.peer, None)
            if is_held:
                record.holders[command.peer] = command.disk
            # `awaited` has the voters that must copy a new blob. Emptying it marks the blob as usable.
            if record.count_copies(record.awaited) >= majority_of(record.awaited):
                record.awaited = {}


def delete(store: Store, timer: tuple[int, BlobId]) -> None:
    """Delete a blob to which nothing refers."""
    _, blob = timer
    store.blobs.drop(blob)
    store.output.changed_blobs.append(blob)


def history_budget(store: Store, is_failure: bool) -> int:
    """Return how many bytes of blobs a pool of the history may keep, so that new tasks have room.

    Failures may keep half of the limit, and the other rows half of what the failures leave. With a limit of 100 MB and
    20 MB in failures, the budget is 50 MB for the failures and 40 MB for the other rows.
    """
    available = store.bounds.blob_bytes
    if not is_failure:
        available -= store.blob_index.failures.size_bytes
    return max(0, available) // 2


def _is_over_budget(store: Store, is_failure: bool) -> bool:
    """Return whether a pool of the history must release blobs early. A single row may exceed the budget."""
    pool = store.blob_index.pool_of(is_failure)
    return len(pool.rows) > 1 and pool.size_bytes > history_budget(store, is_failure)


def next_release(is_failure: bool, store: Store, end_seq: int) -> int:
    """Return the cluster monotonic time at which a pool of the history next releases blobs."""
    if _is_over_budget(store, is_failure):
        return 0
    return retention.deletion_time(store, store.history.blob_rows.records[end_seq].ended_age, is_failure)


def release(is_failure: bool, store: Store, end_seq: int) -> None:
    """Drop the references to blobs of one row in a pool of the history, as a step of housekeeping.

    `end_seq` identifies the pool's oldest row that has blobs. If that row has expired, its references are dropped.
    Otherwise, this step is due because the pool is over its budget, and `_expire_early` chooses a row to delete.
    """
    oldest = store.history.blob_rows.records[end_seq]
    if retention.deletion_time(store, oldest.ended_age, is_failure) <= store.now.elapsed:
        store.history.blob_rows.drop(end_seq)
    else:
        _expire_early(store, is_failure)


def _expire_early(store: Store, is_failure: bool) -> None:
    """Delete a row with blobs before it expires, to bring a pool of the history back within its budget.

    The row is the oldest one of the namespace whose blobs take the most bytes in the pool. It is either a task, whose
    archive is deleted too, or a named record, such as the outcome of an update. The deletion is reported as an early
    expiry, unless another limit has already removed the row.
    """
    pool = store.blob_index.pool_of(is_failure)
    # Among namespaces of the same size, take the one with the oldest row.
    largest = max(pool.by_namespace, key=lambda name: (pool.namespace_bytes.get(name, 0), -pool.by_namespace[name][0]))
    record = store.history.blob_rows.drop(pool.by_namespace[largest][0])
    own_row = record.rows[0]
    if retention.is_retained(store, own_row):
        retention.report_early_expiry(store, store.history.shares.records[is_failure, largest], 1, "blob_bytes")
    for footprint in record.rows:
        retention.delete_rows(store, footprint)
    # If the row is a task, its archive may have been copied back to the replicated state for a retry. That copy refers
    # to the blobs too.
    if own_row.tasks:
        archive.drop_copy(store, record.task)
