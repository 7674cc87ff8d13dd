"""Checkpoints: how far tasks had come, so that the next attempt need not begin anew.

Laws: only the running attempt saves, under its fence. The last few are kept; an attempt begins from the newest that
was not rejected, or from the one somebody chose. When room runs out, those of ended tasks go first, the oldest first.
"""

from quorate.consensus.fsm.records.checkpoints import TaskCheckpoints
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks.checkpoint_retention import drop
from quorate.consensus.fsm.tasks.transitions import DETAIL_CHARS, record_event
from quorate.consensus.protocol.commands import (
    Applied,
    Done,
    Refused,
    RejectCheckpoint,
    RestoreCheckpoint,
    SaveCheckpoint,
)
from quorate.scheduling.model.effects import Checkpoint, SavedCheckpoint, checksum_of
from quorate.scheduling.model.task import State, Task, TaskId

RUNNING = State.RUNNING
EVICTED_MAX = 100
"""Ended tasks whose checkpoints may go to make room for one: the work of an operation has an end."""

DONE = Done()


def save(store: Store, command: SaveCheckpoint) -> Applied:
    task = _running(store, command.task, command.fence)
    if isinstance(task, Refused):
        return task
    refusal = validate(store, command.checkpoint)
    if refusal is not None:
        return refusal
    return Done([str(append(store, task, command.checkpoint))])


def validate(store: Store, checkpoint: Checkpoint) -> Refused | None:
    """Whether it could be kept; changes nothing."""
    bounds, size = store.bounds, len(checkpoint.state)
    if size > bounds.checkpoint_bytes:
        detail = f"the checkpoint has {size} bytes, at most {bounds.checkpoint_bytes}"
        return Refused("checkpoint_too_large", detail, "state")
    if checksum_of(checkpoint.state) != checkpoint.checksum:
        return Refused("checksum", "the checkpoint was damaged on its way: its checksum is another", "state")
    missing = store.checkpoint_index.size + size - bounds.checkpoints_bytes
    if missing > 0 and missing > store.checkpoint_index.evictable_bytes(EVICTED_MAX):
        detail = f"{size} more would be over the limit of {bounds.checkpoints_bytes} bytes in checkpoints"
        return Refused("too_many_bytes", detail, "state")
    return None


def append(store: Store, task: Task, checkpoint: Checkpoint) -> int:
    """Keep what was examined, as the newest of a running task; its number."""
    _evict(store, len(checkpoint.state))
    kept = store.checkpoints.records.get(task.id)
    if kept is None:
        kept = TaskCheckpoints(task.id)
    else:
        store.checkpoint_index.remove(kept)
    store.checkpoints.put(task.id, kept)
    kept.last += 1
    if kept.chosen and task.fence > kept.chosen_at:
        # It has begun from the chosen one and gone its own way: what came after that one is of another course.
        kept.saved = [saved for saved in kept.saved if saved.number <= kept.chosen]
        kept.chosen = kept.chosen_at = 0
    kept.saved.append(
        SavedCheckpoint(kept.last, task.attempt, task.fence, store.now.stamp, checkpoint.state, checkpoint.checksum)
    )
    surplus = len(kept.saved) - max(1, store.bounds.checkpoints_kept)
    if surplus > 0:
        going = [saved for saved in kept.saved[:-1] if saved.number != kept.chosen][:surplus]
        kept.saved = [saved for saved in kept.saved if saved not in going]
    store.checkpoint_index.add(kept)
    return kept.last


def append_final(store: Store, task: Task, checkpoint: Checkpoint) -> None:
    """One that is committed with the result, and stays after it."""
    store.checkpoints.records[task.id].final = append(store, task, checkpoint)


def _evict(store: Store, size: int) -> None:
    index = store.checkpoint_index
    for _ in range(EVICTED_MAX):
        if index.size + size <= store.bounds.checkpoints_bytes or not index.ended:
            return
        drop(store, store.checkpoints.records[index.ended[0][1]])


def reject(store: Store, command: RejectCheckpoint) -> Applied:
    """It is passed over from now on, and the timeline says why."""
    task = _running(store, command.task, command.fence)
    if isinstance(task, Refused):
        return task
    kept = store.checkpoints.records.get(task.id)
    saved = _find(kept, command.number)
    if kept is None or saved is None:
        return _reject_unknown(command.task, command.number, kept)
    store.checkpoints.touch(task.id)
    store.tasks.touch(task.id)
    saved.rejected = command.reason[:DETAIL_CHARS] or "rejected"
    record_event(store, task, "checkpoint_rejected", f"{command.number}: {saved.rejected}")
    return DONE


def restore_from(store: Store, command: RestoreCheckpoint) -> Applied:
    """The next attempt begins from it, even if it was rejected before: somebody has looked at it."""
    kept = store.checkpoints.records.get(command.task)
    saved = _find(kept, command.number)
    if kept is None or saved is None:
        return _reject_unknown(command.task, command.number, kept)
    if not kept.resumable:
        return Refused("already_ended", f"task {command.task} has succeeded: there is nothing to begin again")
    store.checkpoints.touch(command.task)
    saved.rejected = ""
    kept.chosen, kept.chosen_at = saved.number, store.now.fence
    task = store.tasks.records.get(command.task)
    if task is not None:
        store.tasks.touch(task.id)
        record_event(store, task, "restoring", f"the next attempt begins from checkpoint {saved.number}")
    return DONE


def _running(store: Store, task_id: TaskId, fence: int) -> Task | Refused:
    task = store.tasks.records.get(task_id)
    if task is None or task.state is not RUNNING or task.fence != fence:
        return Refused("stale_fence", f"fence {fence} is not that of a running attempt of {task_id}", "fence")
    return task


def _find(kept: TaskCheckpoints | None, number: int) -> SavedCheckpoint | None:
    return next((saved for saved in kept.saved if saved.number == number), None) if kept is not None else None


def _reject_unknown(task: TaskId, number: int, kept: TaskCheckpoints | None) -> Refused:
    numbers = ", ".join([str(saved.number) for saved in kept.saved]) if kept is not None else ""
    there = f"there are {numbers}" if numbers else "it has none"
    return Refused("unknown_checkpoint", f"task {task} has no checkpoint {number}; {there}", "checkpoint")
