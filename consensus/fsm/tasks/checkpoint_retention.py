"""Checkpoints beside the life of their task: handed out, kept for another round, forgotten.

Law: after a failure they stay as long as history keeps the task; of a success only what was committed with it stays,
of a cancelled task nothing.
"""

from quorate.consensus.fsm.records.checkpoints import TaskCheckpoints
from quorate.consensus.fsm.store.store import Store
from quorate.scheduling.model.effects import SavedCheckpoint
from quorate.scheduling.model.task import State, TaskId


def start_retention(store: Store, task: TaskId, state: State) -> None:
    """The task has ended."""
    kept = store.checkpoints.records.get(task)
    if kept is None:
        return
    store.checkpoints.touch(task)
    store.checkpoint_index.remove(kept)
    kept.resumable = state is State.FAILED
    if state is State.CANCELLED:
        kept.saved = []
    elif state is State.SUCCEEDED:
        kept.saved = [saved for saved in kept.saved if saved.number == kept.final]
    kept.until_elapsed = store.now.elapsed + store.bounds.history_ms
    if kept.saved:
        store.checkpoint_index.add(kept)
    else:
        store.checkpoints.drop(task)


def cancel_retention(store: Store, task: TaskId) -> None:
    """A fresh round for a failed task goes on where the last one was."""
    kept = store.checkpoints.records.get(task)
    if kept is not None:
        store.checkpoints.touch(task)
        store.checkpoint_index.remove(kept)
        kept.until_elapsed = 0
        store.checkpoint_index.add(kept)


def expire_one_checkpoint(store: Store) -> bool:
    """Derived work: the first whose time is over."""
    ended = store.checkpoint_index.ended.head
    if not ended or ended[0][0] > store.now.elapsed:
        return False
    drop(store, store.checkpoints.records[ended[0][1]])
    return True


def drop(store: Store, kept: TaskCheckpoints) -> None:
    store.checkpoint_index.remove(kept)
    store.checkpoints.drop(kept.task)


def describe_resume_point(store: Store, task: TaskId) -> str:
    """In words, for the timeline; "" if the next attempt begins anew."""
    if task not in store.checkpoints.records:
        return ""
    best = resume_candidates(store, task)
    return f"from checkpoint {best[0].number}" if best else ""


def resume_candidates(store: Store, task: TaskId) -> tuple[SavedCheckpoint, ...]:
    """What an attempt may begin from: the best first."""
    kept = store.checkpoints.records.get(task)
    if kept is None:
        return ()
    return tuple(
        [
            saved
            for saved in reversed(kept.saved)
            if not saved.rejected and (not kept.chosen or saved.number <= kept.chosen)
        ]
    )
