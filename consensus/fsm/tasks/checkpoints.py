"""Checkpoints, which let a new attempt resume from the progress of an earlier one.

Invariants:
- Only the running attempt can save a checkpoint, using its fencing token. Only the most recent checkpoints are
  retained.
- An attempt resumes from the newest checkpoint that was not rejected, unless an operator selected another.
- When storage is full, a new checkpoint is rejected. Those of ended tasks are in the history, and do not count.
"""

from quorate.consensus.fsm.history import archive
from quorate.consensus.fsm.lifecycle.transitions import DETAIL_CHARS, check_fence, record_event
from quorate.consensus.fsm.records.kv import TaskCheckpoints
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import (
    Done,
    RejectCheckpoint,
    Rejection,
    RestoreCheckpoint,
    SaveCheckpoint,
)
from quorate.conversion.blobs import value_size
from quorate.scheduling.messages import coded
from quorate.scheduling.model.effects import Checkpoint, SavedCheckpoint, checksum_of
from quorate.scheduling.model.task import Task


def save(store: Store, command: SaveCheckpoint) -> Done:
    """Store the checkpoint of a running attempt, and return its number."""
    task = check_fence(store, command)
    validate(store, command.checkpoint)
    return Done([str(append(store, task, command.checkpoint))])


def validate(store: Store, checkpoint: Checkpoint) -> None:
    """Reject a checkpoint that is too large, has a wrong checksum, or does not fit into the cluster's storage."""
    bounds = store.bounds
    # The limit on one checkpoint includes the blobs that it refers to. The cluster's total counts only stored bytes.
    size = len(checkpoint.state)
    size_with_blobs = value_size(checkpoint.state)
    if size_with_blobs > bounds.checkpoint_bytes:
        raise Rejection("checkpoint_too_large", field="state", size=size_with_blobs, limit=bounds.checkpoint_bytes)
    if checksum_of(checkpoint.state) != checkpoint.checksum:
        raise Rejection("checksum", field="state")
    if store.checkpoints.size_bytes + size > bounds.checkpoint_total_bytes:
        raise Rejection("too_many_bytes.checkpoints", field="state", size=size, limit=bounds.checkpoint_total_bytes)


def append(store: Store, task: Task, checkpoint: Checkpoint, *, is_final: bool = False) -> int:
    """Store a validated checkpoint as the task's newest, and return its number.

    The final checkpoint is committed with the task's result, and retained after the task has succeeded.
    """
    # The record is taken out and put back, so that the table counts its new size.
    record = store.checkpoints.drop(task.id) if task.id in store.checkpoints.records else TaskCheckpoints(task.id)
    record.last += 1
    if is_final:
        record.final = record.last
    if record.chosen and task.fence > record.chosen_at:
        # `chosen_at` is the fencing token that was the latest when an operator chose a checkpoint. This attempt began
        # later, so it has resumed from that checkpoint, and its progress replaces the checkpoints after that one.
        record.saved = [saved for saved in record.saved if saved.number <= record.chosen]
        record.chosen = 0
        record.chosen_at = 0
    # Make room by deleting the oldest checkpoints, but keep the one that an operator has chosen.
    surplus = max(0, len(record.saved) + 1 - store.bounds.checkpoints_per_task)
    evicted = [saved for saved in record.saved if saved.number != record.chosen][:surplus]
    kept = [saved for saved in record.saved if saved not in evicted]
    new = SavedCheckpoint(record.last, task.attempt, task.fence, store.now.stamp, checkpoint.state, checkpoint.checksum)
    record.saved = [*kept, new]
    store.checkpoints.put(record)
    return record.last


def reject_checkpoint(store: Store, command: RejectCheckpoint) -> None:
    """Exclude a checkpoint from future resumes, and record the reason in the task's timeline."""
    task = check_fence(store, command)
    _, saved = _find(store, command)
    store.checkpoints.touch(task.id)
    store.tasks.touch(task.id)
    # `rejected` holds the reason. It must not be empty, which would mean that the checkpoint is usable.
    saved.rejected = command.reason[:DETAIL_CHARS] or "rejected"
    detail = coded("checkpoint.invalid", number=command.number, reason=saved.rejected)
    record_event(store, task, "checkpoint_rejected", detail)


def restore_from(store: Store, command: RestoreCheckpoint) -> None:
    """Select the checkpoint from which a task's next attempt resumes, even one that an attempt reported as invalid."""
    record, saved = _find(store, command)
    if not record.resumable:
        raise Rejection("already_ended.checkpoint", task=command.task)
    store.checkpoints.touch(command.task)
    saved.rejected = ""
    # The choice lasts until an attempt that has resumed from it saves a checkpoint. `append` recognizes such an attempt
    # by a fencing token above `chosen_at`, so an attempt that is already running does not end the choice.
    record.chosen = saved.number
    record.chosen_at = store.now.fence
    # If the task has failed, `record` belongs to a temporary copy of its archive in the replicated state. The archive
    # in the history never changes, so the copy must be kept until the retry, or the choice would be lost.
    archive.keep_copy(store, command.task)
    task = store.tasks.records.get(command.task)
    if task is not None:
        store.tasks.touch(task.id)
        record_event(store, task, "restoring", coded("checkpoint.chosen", number=saved.number))


def _find(store: Store, command: RejectCheckpoint | RestoreCheckpoint) -> tuple[TaskCheckpoints, SavedCheckpoint]:
    """Return a task's checkpoints and the one that a command names, or reject the command."""
    record = store.checkpoints.records.get(command.task) or TaskCheckpoints(command.task)
    for saved in record.saved:
        if saved.number == command.number:
            return record, saved
    known = ", ".join([str(saved.number) for saved in record.saved])
    raise Rejection("unknown_checkpoint", field="checkpoint", task=record.task, number=command.number, available=known)
