"""Retention of checkpoints after their task ends, and selection of the checkpoint to resume from.

Invariant: a failed task keeps its checkpoints for as long as it is retained. A successful task keeps only the
checkpoint committed with its result. A cancelled task keeps none.
"""

from quorate.consensus.fsm.records.kv import TaskCheckpoints
from quorate.consensus.fsm.store.store import Store
from quorate.scheduling.messages import Detail, coded
from quorate.scheduling.model.effects import SavedCheckpoint
from quorate.scheduling.model.task import State, TaskId


def discard_unneeded(store: Store, task: TaskId, state: State) -> None:
    """Discard the checkpoints that an ended task no longer needs. The others become part of its archive."""
    record = store.checkpoints.records.get(task)
    if record is None:
        return
    with store.checkpoints.edit(record):
        # A closed record no longer counts against the size limit.
        record.is_closed = True
        record.resumable = state is State.FAILED  # Only a failed task keeps checkpoints for a retry.
        if state is State.SUCCEEDED:
            # `final` is the number of the checkpoint that was committed with the result, if there is one.
            record.saved = [saved for saved in record.saved if saved.number == record.final]
        elif state is State.CANCELLED:
            record.saved = []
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
    """List the checkpoints from which a task may resume, newest first.

    This omits the rejected checkpoints and, if an operator has chosen a checkpoint, all that are newer than it.
    """
    if record is None:
        return ()
    newest = record.chosen or record.last
    return tuple([saved for saved in reversed(record.saved) if not saved.rejected and saved.number <= newest])
