"""The creation of an ended task's row in the history, and of its tombstone.

Invariant: a row never changes. A task whose record changes after its end gets a new row, and the old one is deleted.
"""

from quorate.consensus.fsm.history import archive, retention
from quorate.consensus.fsm.records.core import NotifyState, Tombstone
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import encode
from quorate.conversion.blobs import BlobId, find_blobs
from quorate.scheduling.model.task import Task, all_arguments, total_args_bytes


def replace_row(store: Store, task: Task) -> None:
    """Store a changed copy of an ended task. Rows of the history never change, so the task gets a new one."""
    footprint = retention.footprint_of(task)
    if not retention.is_retained(store, footprint):
        return  # A new row would refer to the blobs and the archive that were deleted with the old one.
    tombstone = store.history.tombstones.records.get(task.id)
    old_blob_row = store.history.blob_rows.records.get(task.end_seq)
    retention.delete_rows(store, footprint)
    # The new row keeps all blobs of the old one, including those of the task's archive.
    blobs = [] if old_blob_row is None else old_blob_row.blobs
    if tombstone is None:
        # The tombstone has expired, which it does only after all dependents were notified, so none is left to notify.
        add_row(store, task, blobs, NotifyState.COMPLETE)
    else:
        # The new tombstone continues to notify the dependents where the old one has stopped.
        add_row(store, task, blobs, tombstone.notify_state, tombstone.notified_seq)


def add_row(
    store: Store, task: Task, archived_blobs: list[BlobId], notify_state: NotifyState, notified_seq: int = 0
) -> None:
    """Give an ended task a new row in the history, and the tombstone that stays in the replicated state for a while.

    `archived_blobs` are the blobs of the task's archive, which the row keeps too. `notify_state` says whether
    dependents must still be told of the end, and `notified_seq` is the `seq` of the last dependent that was told.
    """
    # Rows expire in groups, called blocks. If the task has just ended, it has no `end_seq` yet, and its archive is in
    # the newest block. The row then joins that block even if it is full, so that the two expire together. A task from
    # `replace_row` has ended earlier, so its archive may be in an older block.
    follows_archive = task.archive is not None and not task.end_seq
    store.now.end_seq += 1
    task.end_seq = store.now.end_seq
    task.ended_age = retention.current_age(store)
    payload_bytes = retention.payload_bytes(task)
    task.history_bytes = retention.estimate_task_bytes(task, payload_bytes)

    # The tombstone has a field for the result, so the encoded task omits it.
    result = task.result
    task.result = None
    packed = encode(task)
    task.result = result
    failure_result = None if task.runtime is None else task.runtime.failure_handler.result
    args_bytes = len(task.args) if task.options is None else total_args_bytes(task)
    tombstone = Tombstone(
        id=task.id,
        seq=task.seq,
        namespace=task.namespace,
        key=task.key,
        digest=task.digest,
        state=task.state,
        result=result,
        index=store.now.index,
        end_seq=task.end_seq,
        until_elapsed=archive.removal_time(store),
        size=args_bytes + len(result or b"") + len(failure_result or b""),
        packed=packed,
        notify_state=notify_state,
        notified_seq=notified_seq,
        payload_bytes=payload_bytes,
    )
    store.history.tombstones.put(tombstone)
    store.output.ended.append(task)

    retention.count_rows(store, retention.footprint_of(task), starts_block=not follows_archive)
    if store.blobs.records:
        blobs = find_blobs(b"".join([all_arguments(task), result or b"", failure_result or b""]))
        retention.retain_blobs(store, task.id, retention.footprints_of(task), [*blobs, *archived_blobs])
    retention.enforce_limits(store)
