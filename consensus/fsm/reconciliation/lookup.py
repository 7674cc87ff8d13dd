"""What the cluster has under the id or the key of a deed.

Law: it looks, and changes nothing.
"""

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
    """Live or ended; None: nothing is known of it."""
    cause: Cause | None = None
    """What stands against the deed; None: nothing does."""
    is_duplicate: bool = False
    """The deed is the very end that it has."""


def match_task(store: Store, deed: OfflineResult) -> TaskMatch:
    task = _task_of(store, deed)
    if task is None:
        # Of some that have ended the state keeps the result alone, for who depends on it.
        is_new = deed.new is not None and deed.task not in store.tombstones.records
        return TaskMatch(None, None if is_new else "gone")
    if deed.new is not None and task.id != deed.task and task.digest != deed.new.digest:
        return TaskMatch(task, "key_reused")
    if task.state in TERMINAL_STATES:
        return TaskMatch(task, _cause_of(task), _is_end_of(task, deed))
    if task.state is State.RUNNING:
        return TaskMatch(task, None if task.fence == deed.fence else "running")
    return TaskMatch(task, "ended" if is_in_failure_handler(task) else None)


def is_in_state(store: Store, deed: OfflineResult) -> bool:
    """Whether the state itself knows it, so that history need not be asked."""
    task = id_of(store, deed)
    if task is None:
        return False
    stub = store.tombstones.records.get(task)
    return stub is None or bool(stub.packed)


def id_of(store: Store, deed: OfflineResult) -> TaskId | None:
    """Of the live task, or stub, of its id or else its key."""
    if deed.task in store.tasks.records or deed.task in store.tombstones.records:
        return deed.task
    new = deed.new
    return store.keys.get((new.namespace, new.key)) if new is not None and new.key else None


def _task_of(store: Store, deed: OfflineResult) -> Task | None:
    task = id_of(store, deed)
    if task is not None:
        stub = store.tombstones.records.get(task)
        record = store.tasks.records[task] if stub is None else stub.record
        if record is not None:
            return record
    return _from_history(store, deed)


def _from_history(store: Store, deed: OfflineResult) -> Task | None:
    """The record that the peer found. It was ours once, but comes from outside: what cannot be ours is passed over."""
    task = unpack_untrusted(deed.record) if deed.record else None
    if (
        task is None
        or task.state not in TERMINAL_STATES
        or not is_plausible(store, task)
        or is_purged(store, task.end_seq)
    ):
        return None
    new = deed.new
    is_same_key = new is not None and bool(new.key) and (task.namespace, task.key) == (new.namespace, new.key)
    return task if task.id == deed.task or is_same_key else None


def _cause_of(task: Task) -> Cause:
    if task.state is not State.CANCELLED:
        return "ended"
    return "deadline" if task.reason == DEADLINE else "cancelled"


def _is_end_of(task: Task, deed: OfflineResult) -> bool:
    course = task.runtime
    if course is not None and course.island_stamp:
        return course.island_stamp == max(1, deed.ended_stamp) and task.peer == deed.peer
    has_failed = any(isinstance(op, SetError) for op in deed.ops)
    expected = State.FAILED if has_failed else State.SUCCEEDED
    return bool(deed.fence) and task.fence == deed.fence and task.state is expected
