"""Find the task to which a result from a minority partition belongs, by task ID or idempotency key."""

import msgspec

from quorate.consensus.fsm.records.conflicts import Cause
from quorate.consensus.fsm.store.purged import is_purged
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks.deadlines import DEADLINE
from quorate.consensus.fsm.tasks.failures import is_in_failure_handler
from quorate.consensus.fsm.tasks.submit import is_plausible, unpack_untrusted
from quorate.consensus.protocol.commands import SetError
from quorate.consensus.protocol.commands.reconciliation import OfflineResult
from quorate.scheduling.model.task import TERMINAL_STATES, State, Task, TaskId


class TaskMatch(msgspec.Struct, frozen=True):
    task: Task | None
    """The task to which the minority partition's result belongs, or None if the cluster has no such task."""
    cause: Cause | None = None
    """Why the minority partition's result conflicts with the task, or None if it does not."""
    is_duplicate: bool = False
    """Whether the cluster has already recorded the uploaded attempt as the task's outcome."""


def match_task(store: Store, offline_result: OfflineResult) -> TaskMatch:
    task = _task_of(store, offline_result)
    if task is None:
        # Some tombstones hold only a result for dependents, without the task record.
        is_new = offline_result.new is not None and offline_result.task not in store.tombstones.records
        return TaskMatch(None, None if is_new else "gone")
    if offline_result.new is not None and task.id != offline_result.task and task.digest != offline_result.new.digest:
        return TaskMatch(task, "key_reused")
    if task.state in TERMINAL_STATES:
        return TaskMatch(task, _cause_of(task), _is_end_of(task, offline_result))
    if task.state is State.RUNNING:
        return TaskMatch(task, None if task.fence == offline_result.fence else "running")
    return TaskMatch(task, "ended" if is_in_failure_handler(task) else None)


def is_in_state(store: Store, offline_result: OfflineResult) -> bool:
    """Return whether the task of an uploaded result is still in the replicated state.

    If it is not, the uploading peer has to search its history of ended tasks.
    """
    task = id_of(store, offline_result)
    if task is None:
        return False
    tombstone = store.tombstones.records.get(task)
    return tombstone is None or bool(tombstone.packed)


def id_of(store: Store, offline_result: OfflineResult) -> TaskId | None:
    """Return the ID of the unfinished or recently ended task to which an uploaded result belongs, or None.

    The task is looked up by ID first, and then by idempotency key.
    """
    if offline_result.task in store.tasks.records or offline_result.task in store.tombstones.records:
        return offline_result.task
    new = offline_result.new
    return store.keys.get((new.namespace, new.key)) if new is not None and new.key else None


def _task_of(store: Store, offline_result: OfflineResult) -> Task | None:
    task = id_of(store, offline_result)
    if task is not None:
        tombstone = store.tombstones.records.get(task)
        record = store.tasks.records[task] if tombstone is None else tombstone.record
        if record is not None:
            return record
    return _from_history(store, offline_result)


def _from_history(store: Store, offline_result: OfflineResult) -> Task | None:
    """Decode the ended task that a peer found in its task history and uploaded along with a result.

    Return None if the record is invalid, has been purged or belongs to another task.
    """
    task = unpack_untrusted(offline_result.record) if offline_result.record else None
    if (
        task is None
        or task.state not in TERMINAL_STATES
        or not is_plausible(store, task)
        or is_purged(store, task.end_seq)
    ):
        return None
    new = offline_result.new
    is_same_key = new is not None and bool(new.key) and (task.namespace, task.key) == (new.namespace, new.key)
    return task if task.id == offline_result.task or is_same_key else None


def _cause_of(task: Task) -> Cause:
    if task.state is not State.CANCELLED:
        return "ended"
    return "deadline" if task.reason == DEADLINE else "cancelled"


def _is_end_of(task: Task, offline_result: OfflineResult) -> bool:
    runtime = task.runtime
    if runtime is not None and runtime.island_stamp:
        return runtime.island_stamp == max(1, offline_result.ended_stamp) and task.peer == offline_result.peer
    has_failed = any(isinstance(op, SetError) for op in offline_result.ops)
    expected = State.FAILED if has_failed else State.SUCCEEDED
    return bool(offline_result.fence) and task.fence == offline_result.fence and task.state is expected
