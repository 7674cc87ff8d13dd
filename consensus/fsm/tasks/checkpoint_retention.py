"""Retention of checkpoints after their task ends, and selection of the checkpoint to resume from.

Invariant: a failed task keeps its checkpoints for the history retention period. A successful task keeps only the
checkpoint committed with its result. A cancelled task keeps none.
"""

from quorate.consensus.fsm.records.kv import TaskCheckpoints
from quorate.consensus.fsm.store.store import Store
from quorate.scheduling.model.effects import SavedCheckpoint
from quorate.scheduling.model.task import State, TaskId


def start_retention(store: Store, task: TaskId, state: State) -> None:
    """Discard the checkpoints that an ended task no longer needs, and set an expiry time for the rest."""
    record = store.checkpoints.records.get(task)
    if record is None:
        return
    store.checkpoints.touch(task)
    store.checkpoint_index.remove(record)
    record.resumable = state is State.FAILED
    if state is State.CANCELLED:
        record.saved = []
    elif state is State.SUCCEEDED:
        record.saved = [saved for saved in record.saved if saved.number == record.final]
    record.until_elapsed = store.now.elapsed + store.bounds.history_ms
    if record.saved:
        store.checkpoint_index.add(record)
    else:
        store.checkpoints.drop(task)


def cancel_retention(store: Store, task: TaskId) -> None:
    """Clear the expiry time of a task's checkpoints, so that a manual retry can resume from them."""
    record = store.checkpoints.records.get(task)
    if record is not None:
        store.checkpoints.touch(task)
        store.checkpoint_index.remove(record)
        record.until_elapsed = 0
        store.checkpoint_index.add(record)


def expire_one_checkpoint(store: Store) -> bool:
    """Delete the expired checkpoints of one task. Return False if none are due."""
    ended = store.checkpoint_index.ended.head
    if not ended or ended[0][0] > store.now.elapsed:
        return False
    drop(store, store.checkpoints.records[ended[0][1]])
    return True


def drop(store: Store, record: TaskCheckpoints) -> None:
    store.checkpoint_index.remove(record)
    store.checkpoints.drop(record.task)


def describe_resume_point(store: Store, task: TaskId) -> str:
    """Return a note such as "from checkpoint 3" for the task's timeline, or "" if there is no checkpoint to resume."""
    if task not in store.checkpoints.records:
        return ""
    candidates = resume_candidates(store, task)
    return f"from checkpoint {candidates[0].number}" if candidates else ""


def resume_candidates(store: Store, task: TaskId) -> tuple[SavedCheckpoint, ...]:
    """Return the checkpoints from which an attempt may resume, newest first."""
    record = store.checkpoints.records.get(task)
    if record is None:
        return ()
    return tuple(
        [
            saved
            for saved in reversed(record.saved)
            if not saved.rejected and (not record.chosen or saved.number <= record.chosen)
        ]
    )
