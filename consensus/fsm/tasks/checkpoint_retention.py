"""Retention of checkpoints after their task ends, and selection of the checkpoint to resume from.

Invariant: a failed task keeps its checkpoints for the history retention period. A successful task keeps only the
checkpoint committed with its result. A cancelled task keeps none.
"""

from quorate.consensus.fsm.store.store import SUCCEEDED, Store
from quorate.scheduling.messages import Detail, coded
from quorate.scheduling.model.effects import SavedCheckpoint
from quorate.scheduling.model.task import State, TaskId


def start_retention(store: Store, task: TaskId, state: State) -> None:
    """Discard the checkpoints that an ended task no longer needs, and set an expiry time for the rest."""
    record = store.checkpoints.records.get(task)
    if record is None:
        return
    with store.checkpoints.edit(record):
        record.resumable, record.until_elapsed = state is State.FAILED, store.now.elapsed + store.bounds.history_ms
        if not record.resumable:
            record.saved = [saved for saved in record.saved if state is SUCCEEDED and saved.number == record.final]
    if not record.saved:
        store.checkpoints.drop(task)


def cancel_retention(store: Store, task: TaskId) -> None:
    """Clear the expiry time of a task's checkpoints, so that a manual retry can resume from them."""
    if (record := store.checkpoints.records.get(task)) is not None:
        with store.checkpoints.edit(record):
            record.until_elapsed = 0


def describe_resume_point(store: Store, task: TaskId) -> Detail:
    """Return a note such as "from checkpoint 3" for the task's timeline, or "" if there is no checkpoint to resume."""
    candidates = resume_candidates(store, task)
    return coded("attempt.from_checkpoint", number=candidates[0].number) if candidates else ""


def resume_candidates(store: Store, task: TaskId) -> tuple[SavedCheckpoint, ...]:
    """Return the checkpoints from which an attempt may resume, newest first."""
    record = store.checkpoints.records.get(task)
    if record is None:
        return ()
    newest = record.chosen or record.last
    return tuple([saved for saved in reversed(record.saved) if not saved.rejected and saved.number <= newest])
