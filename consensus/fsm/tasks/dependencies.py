"""Telling those that wait for a task that it has ended.

Law: dependants are told one at a time, in the order of `seq`, as derived work; how far it has come stands in the
stub, so that a task with a hundred thousand dependants stalls nobody and a restored state goes on where the old one
was.
"""

from bisect import bisect_right

from quorate.consensus.fsm.records.core import NotifyState, Tombstone
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks.failures import fail_task
from quorate.consensus.fsm.tasks.tombstones import drop_if_unused
from quorate.consensus.fsm.tasks.transitions import unblock
from quorate.scheduling.model.task import State, Task, TaskError

BLOCKED = State.BLOCKED
SUCCEEDED = State.SUCCEEDED


def notify_one(store: Store) -> bool:
    """One unit: the next dependant of the first task in line hears of its end. False: nobody is owed anything."""
    stub = _next_tombstone(store) if store.notify_queue else None
    if stub is None:
        return False
    ended = stub.id
    store.tombstones.touch(ended)
    waiting = store.dependants.get(ended, [])
    position = bisect_right(waiting, stub.notified_seq)
    if position == len(waiting):
        stub.notify_state = NotifyState.COMPLETE
        store.notify_queue.popleft()
        drop_if_unused(store, ended)
        return True
    stub.notified_seq = waiting[position]
    _notify(store, store.by_seq[stub.notified_seq], stub)
    return True


def _next_tombstone(store: Store) -> Tombstone | None:
    """Passing over what is live again, at no cost: a restored state has no such places in its line."""
    while store.notify_queue:
        ended, end_seq = store.notify_queue[0]
        stub = store.tombstones.records.get(ended)
        if stub is not None and stub.end_seq == end_seq:
            return stub
        store.notify_queue.popleft()
    return None


def _notify(store: Store, task: Task, ended: Tombstone) -> None:
    if not task.pending_dependencies:
        return  # it waits for nothing any more: `ended` is being told again after a second round
    store.tasks.touch(task.id)
    task.pending_dependencies -= 1
    if fails_dependant(task, ended):
        fail_dependant(store, task, ended)
    elif task.state is BLOCKED and not task.pending_dependencies:
        unblock(store, task)


def fails_dependant(task: Task, ended: Tombstone) -> bool:
    """Whether that end makes `task` fail."""
    if ended.state is SUCCEEDED or task.run_after_failure:
        return False
    return task.options is None or ended.id not in task.options.after_any


def fail_dependant(store: Store, task: Task, ended: Tombstone) -> None:
    """Fail a task because of a dependency, which is named."""
    message = f"task {ended.id}, which it depends on, {_ENDINGS[ended.state]}"
    fail_task(store, task, TaskError("DependencyFailed", message), f"dependency_failed: {ended.id}", "dependency")


_ENDINGS = {State.FAILED: "has failed", State.CANCELLED: "was cancelled"}


def retract_notifications(store: Store, ended: Tombstone) -> None:
    """`ended` gets another round: those that have heard of its end and wait on for others wait for it again."""
    waiting = store.dependants.get(ended.id, [])
    heard = len(waiting) if ended.notify_state is NotifyState.COMPLETE else bisect_right(waiting, ended.notified_seq)
    for seq in waiting[:heard]:
        task = store.by_seq[seq]
        if task.pending_dependencies:
            store.tasks.touch(task.id)
            task.pending_dependencies += 1
