"""Notification of dependent tasks when the task that they wait for ends.

Invariant: dependent tasks are notified one at a time in submission order, and the progress is stored in the ended
task's record. The work can thus be spread over several log entries, so a task with many dependents cannot stall the
state machine. A peer that restores a snapshot continues from the stored progress.
"""

from bisect import bisect_right

from quorate.consensus.fsm.history.tombstones import drop_if_unused
from quorate.consensus.fsm.lifecycle.transitions import unblock
from quorate.consensus.fsm.records.core import NotifyState, Tombstone
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import BLOCKED, SUCCEEDED, Store
from quorate.consensus.fsm.tasks.failures import fail_task
from quorate.scheduling.messages import coded
from quorate.scheduling.model.failures import list_causes, list_skip_causes
from quorate.scheduling.model.lifecycle import DEPENDENCY_ERROR, DEPENDENCY_FAILED
from quorate.scheduling.model.task import State, Task, TaskError

MAX_EARLY_NOTIFICATIONS = 256
"""The number of notification steps that the claims in one log entry may perform ahead of housekeeping."""


def notify_early(store: Store, task: Task) -> None:
    """Perform the pending notifications now, until `task` is no longer blocked or the log entry's limit is reached.

    Housekeeping runs after all commands of a log entry. That is too late for a claim that follows the completion of the
    task's last dependency in the same entry. Notifications keep their order, so other tasks may be notified first.
    """
    queue = store.history.notify_queue.head  # This is not a copy. `notify_next` removes each task that it completes.
    while task.state is BLOCKED and queue and store.early_notifications < MAX_EARLY_NOTIFICATIONS:
        _, ended = queue[0]
        notify_next(store, store.history.tombstones.records[ended])
        store.early_notifications += 1


def notify_next(store: Store, ended: Tombstone) -> None:
    """Notify the next dependent of an ended task, or record that there are no more."""
    waiting = store.graph.dependents.get(ended.id, ())  # Their sequence numbers, in ascending order.
    position = bisect_right(waiting, ended.notified_seq)
    if position < len(waiting):
        store.history.tombstones.touch(ended.id)
        ended.notified_seq = waiting[position]
        _notify(store, store.by_seq[ended.notified_seq], ended)
    else:
        store.history.complete_notifications(ended)
        drop_if_unused(store, ended.id)


def _notify(store: Store, task: Task, ended: Tombstone) -> None:
    """Tell one task that a dependency has ended, which may make it fail or let it proceed."""
    if not task.pending_dependencies:
        # The task has stopped waiting. For example, another dependency has failed and started the task's failure
        # handler, or `ended` has ended for a second time after a manual retry.
        return
    store.tasks.touch(task.id)
    task.pending_dependencies -= 1
    if fails_dependent(task, ended):
        fail_dependent(store, task, ended)
    elif task.state is BLOCKED and not task.pending_dependencies:
        unblock(store, task)
    else:
        store.throttle_index.suspect(task.id)  # Its remaining dependencies may all be part of a deadlock.


def fails_dependent(task: Task, ended: Tombstone) -> bool:
    """Return whether the outcome of the dependency `ended` makes `task` fail."""
    return ended.state is not SUCCEEDED and not task.run_after_failure


def fail_dependent(store: Store, task: Task, ended: Tombstone) -> None:
    """Fail a task with an error that names the unsuccessful dependency."""
    if ended.state is State.FAILED:
        message = coded("dependency.failed", task=ended.id)
        # The details of a failure in another namespace must not be revealed.
        dependency = ended.record if ended.namespace == task.namespace else None
        if dependency is not None:
            # Copy the causes of the dependency's failure, so that a bulk retry of such a cause finds this task too.
            # If the dependency was itself skipped because of a failed dependency, pass on the causes that it copied.
            store.tasks.touch(task.id)
            runtime_of(task).skipped_for = list_skip_causes(dependency) or list_causes(dependency)
    else:
        message = coded("dependency.cancelled", task=ended.id)
    fail_task(store, task, TaskError.detected(DEPENDENCY_ERROR, message), DEPENDENCY_FAILED + ended.id, "dependency")


def retract_notifications(store: Store, ended: Tombstone) -> None:
    """Make the dependents that were told of a task's end wait for it again, because it is being retried.

    Only dependents that still wait for another dependency are affected. Their count of pending dependencies includes
    this task again.
    """
    for seq in store.graph.dependents.get(ended.id, ()):
        if ended.notify_state is NotifyState.PENDING and seq > ended.notified_seq:
            return  # The remaining dependents have not been told yet.
        task = store.by_seq[seq]
        if task.pending_dependencies:  # A task that no longer waits has already acted on the outcome.
            store.tasks.touch(task.id)
            task.pending_dependencies += 1
