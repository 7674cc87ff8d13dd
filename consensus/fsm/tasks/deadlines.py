"""What the end of a task's time brings about: its deadline by the wall, its total timeout by elapsed time.

Law: both are derived work, one task a unit, and found again in the next entry if this one has no room. A deadline
that has passed stays passed: another round of the same task meets it at once.
"""

from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.timers import due_seq
from quorate.consensus.fsm.tasks import transitions
from quorate.consensus.fsm.tasks.failures import fail_task, is_in_failure_handler
from quorate.consensus.fsm.tasks.recovery_plans import add_cancellation
from quorate.scheduling.model.task import State, Task, TaskError, TaskRuntime

DEADLINE = "deadline"
"""The reason of a task that its deadline has cancelled."""
MAX_PRIORITY = 100
"""Priority."""


def start_total_timeout(store: Store, task: Task) -> None:
    """A round begins, and with it the time that all its attempts and pauses may take together."""
    if task.options is None or not task.options.total_timeout_ms:
        return
    course = task.runtime if task.runtime is not None else TaskRuntime()
    course.total_due = store.now.elapsed + task.options.total_timeout_ms
    task.runtime = course


def restart_total_timeout(store: Store, task: Task) -> None:
    """Somebody lets a task go on that was held because its total timeout had run out: it has all of it anew."""
    if task.runtime is None or task.runtime.total_due or is_in_failure_handler(task):
        return
    store.timers.unwatch(task)
    start_total_timeout(store, task)
    store.timers.watch(task)


def enforce_one_total_timeout(store: Store) -> bool:
    """The next task whose total timeout has run out fails for good, in whatever state it is."""
    seq = due_seq(store.timers.totals, store.now.elapsed)
    if seq is None:
        return False
    task = store.by_seq[seq]
    total_ms = task.options.total_timeout_ms if task.options is not None else 0
    error = TaskError("TotalTimeout", f"it has not ended within {total_ms} ms of its acceptance")
    fail_task(store, task, error, "", "deadline")
    return True


def enforce_one_deadline(store: Store) -> bool:
    """The next task whose deadline has come is cancelled or goes first, as its terms say."""
    seq = due_seq(store.timers.deadlines, store.wall_ms)
    if seq is None:
        return False
    task = store.by_seq[seq]
    if task.options is not None and task.options.at_deadline == "cancel":
        add_cancellation(store, task)
        transitions.cancel(store, task, DEADLINE)
    else:
        _escalate(store, task)
    return True


def _escalate(store: Store, task: Task) -> None:
    """Whatever its state: one that runs keeps the priority for the attempts that may follow."""
    store.tasks.touch(task.id)
    store.timers.unwatch(task)
    is_ready = task.state is State.READY
    if is_ready:
        store.leave(task)
    task.priority = MAX_PRIORITY
    task.runtime = task.runtime if task.runtime is not None else TaskRuntime()
    task.runtime.raised = True
    if is_ready:
        store.enter(task)
    store.timers.watch(task)
    transitions.record_event(store, task, "raised")
