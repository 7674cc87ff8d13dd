"""Checkpoints, which let a new attempt resume from the progress of an earlier one.

Invariants:
- Only the running attempt can save a checkpoint, using its fencing token. Only the most recent checkpoints are
  retained.
- An attempt resumes from the newest checkpoint that was not rejected, unless an operator selected another.
- When storage is full, checkpoints of ended tasks are evicted first, oldest first.
"""

from quorate.consensus.fsm.records.kv import TaskCheckpoints
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks.checkpoint_retention import drop
from quorate.consensus.fsm.tasks.transitions import DETAIL_CHARS, check_fence, record_event
from quorate.consensus.protocol.commands import (
    Applied,
    Done,
    Refused,
    RejectCheckpoint,
    RestoreCheckpoint,
    SaveCheckpoint,
    reject,
)
from quorate.conversion.blobs import value_size
from quorate.scheduling.model.effects import Checkpoint, SavedCheckpoint, checksum_of
from quorate.scheduling.model.task import Task, TaskId

EVICTED_MAX = 100
"""Maximum number of ended tasks whose checkpoints are deleted to make room for one new checkpoint.

This bounds the work per command.
"""

DONE = Done()


def save(store: Store, command: SaveCheckpoint) -> Applied:
    task = check_fence(store, command.task, command.fence)
    if isinstance(task, Refused):
        return task
    rejection = validate(store, command.checkpoint)
    if rejection is not None:
        return rejection
    return Done([str(append(store, task, command.checkpoint))])


def validate(store: Store, checkpoint: Checkpoint) -> Refused | None:
    """Check a checkpoint's size and checksum without changing the state."""
    bounds, size = store.bounds, len(checkpoint.state)
    if (total := value_size(checkpoint.state)) > bounds.checkpoint_bytes:
        return reject("checkpoint_too_large", field="state", size=total, limit=bounds.checkpoint_bytes)
    if checksum_of(checkpoint.state) != checkpoint.checksum:
        return reject("checksum", field="state")
    missing = store.checkpoint_index.size + size - bounds.checkpoint_total_bytes
    if missing > 0 and missing > store.checkpoint_index.evictable_bytes(EVICTED_MAX):
        return reject("too_many_bytes.checkpoints", field="state", size=size, limit=bounds.checkpoint_total_bytes)
    return None


def append(store: Store, task: Task, checkpoint: Checkpoint) -> int:
    """Store a validated checkpoint as the task's newest, and return its number."""
    _evict(store, len(checkpoint.state))
    record = store.checkpoints.records.get(task.id)
    if record is None:
        record = TaskCheckpoints(task.id)
    else:
        store.checkpoint_index.remove(record)
    store.checkpoints.put(task.id, record)
    record.last += 1
    if record.chosen and task.fence > record.chosen_at:
        # This attempt resumed from the selected checkpoint, so later checkpoints belong to an abandoned run.
        record.saved = [saved for saved in record.saved if saved.number <= record.chosen]
        record.chosen = record.chosen_at = 0
    record.saved.append(
        SavedCheckpoint(record.last, task.attempt, task.fence, store.now.stamp, checkpoint.state, checkpoint.checksum)
    )
    surplus = len(record.saved) - max(1, store.bounds.checkpoints_per_task)
    if surplus > 0:
        evicted = [saved for saved in record.saved[:-1] if saved.number != record.chosen][:surplus]
        record.saved = [saved for saved in record.saved if saved not in evicted]
    store.checkpoint_index.add(record)
    return record.last


def append_final(store: Store, task: Task, checkpoint: Checkpoint) -> None:
    """Store the checkpoint that is committed with the task's result and retained after it succeeds."""
    store.checkpoints.records[task.id].final = append(store, task, checkpoint)


def _evict(store: Store, size: int) -> None:
    index = store.checkpoint_index
    for _ in range(EVICTED_MAX):
        if index.size + size <= store.bounds.checkpoint_total_bytes or not index.ended:
            return
        drop(store, store.checkpoints.records[index.ended[0][1]])


def reject_checkpoint(store: Store, command: RejectCheckpoint) -> Applied:
    """Exclude a checkpoint from future resumes, and record the reason in the task's timeline."""
    task = check_fence(store, command.task, command.fence)
    if isinstance(task, Refused):
        return task
    record = store.checkpoints.records.get(task.id)
    saved = _find(record, command.number)
    if record is None or saved is None:
        return _reject_unknown(command.task, command.number, record)
    store.checkpoints.touch(task.id)
    store.tasks.touch(task.id)
    saved.rejected = command.reason[:DETAIL_CHARS] or "rejected"
    record_event(store, task, "checkpoint_rejected", f"{command.number}: {saved.rejected}")
    return DONE


def restore_from(store: Store, command: RestoreCheckpoint) -> Applied:
    """Select the checkpoint from which a task's next attempt resumes, even one that an attempt reported as invalid."""
    record = store.checkpoints.records.get(command.task)
    saved = _find(record, command.number)
    if record is None or saved is None:
        return _reject_unknown(command.task, command.number, record)
    if not record.resumable:
        return reject("already_ended.checkpoint", task=command.task)
    store.checkpoints.touch(command.task)
    saved.rejected = ""
    record.chosen, record.chosen_at = saved.number, store.now.fence
    task = store.tasks.records.get(command.task)
    if task is not None:
        store.tasks.touch(task.id)
        record_event(store, task, "restoring", f"the next attempt resumes from checkpoint {saved.number}")
    return DONE


def _find(record: TaskCheckpoints | None, number: int) -> SavedCheckpoint | None:
    return next((saved for saved in record.saved if saved.number == number), None) if record is not None else None


def _reject_unknown(task: TaskId, number: int, record: TaskCheckpoints | None) -> Refused:
    numbers = ", ".join([str(saved.number) for saved in record.saved]) if record is not None else ""
    return reject("unknown_checkpoint", field="checkpoint", task=task, number=number, available=numbers)
