"""Retention of checkpoints after their task ends, and selection of the checkpoint to resume from.

Invariant: a failed task keeps its checkpoints for as long as it is retained. A successful task keeps only the
checkpoint committed with its result. A cancelled task keeps none.
"""

from quorate.consensus.fsm.records.kv import TaskCheckpoints
from quorate.consensus.fsm.store.store import SUCCEEDED, Store
from quorate.scheduling.messages import Detail, coded
from quorate.scheduling.model.effects import SavedCheckpoint
from quorate.scheduling.model.task import State, TaskId


def discard_unneeded(store: Store, task: TaskId, state: State) -> None:
    """Discard the checkpoints that an ended task no longer needs. The others become part of its archive."""
    record = store.checkpoints.records.get(task)
    if record is None:
        return
    with store.checkpoints.edit(record):
        record.resumable, record.is_closed = state is State.FAILED, True
        if not record.resumable:
            record.saved = [saved for saved in record.saved if state is SUCCEEDED and saved.number == record.final]
    if not record.saved:
        store.checkpoints.drop(task)


def describe_resume_point(store: Store, task: TaskId) -> Detail:
    """Return a note such as "from checkpoint 3" for the task's timeline, or "" if there is no checkpoint to resume."""
    candidates = resume_candidates(store, task)
    return coded("attempt.from_checkpoint", number=candidates[0].number) if candidates else ""


def resume_candidates(store: Store, task: TaskId) -> tuple[SavedCheckpoint, ...]:
    """Return the checkpoints from which an attempt may resume, newest first."""
    return list_candidates(store.checkpoints.records.get(task))


def list_candidates(record: TaskCheckpoints | None) -> tuple[SavedCheckpoint, ...]:
    if record is None:
        return ()
    newest = record.chosen or record.last
    return tuple([saved for saved in reversed(record.saved) if not saved.rejected and saved.number <= newest])
