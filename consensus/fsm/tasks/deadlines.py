"""Enforcement of task deadlines (scheduling time), total timeouts (cluster monotonic time) and expiry.

Invariant: housekeeping handles one task per step and continues in the next log entry if its budget runs out. A manual
retry does not reset a deadline, so a deadline in the past applies again immediately.
"""

from quorate.consensus.fsm.store.indexes import due_seq
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import transitions, workflows
from quorate.consensus.fsm.tasks.failures import decision_for, fail_task, is_in_failure_handler
from quorate.consensus.fsm.tasks.peer_failures import add_cancellation
from quorate.scheduling.model.task import State, Task, TaskError, TaskRuntime
from quorate.scheduling.model.types import MAX_MS

DEADLINE = "deadline"
"""The `reason` of a task that was cancelled at its deadline."""
EXPIRED = "expired"
"""The `reason` of a task that was cancelled because it had not started in time."""
MAX_PRIORITY = 100


def start_expiry(store: Store, task: Task, waited_ms: int) -> None:
    """Set the time at which a new task expires. Its submission has already waited for `waited_ms`."""
    options = task.options
    if options is None or not (options.expires_in_ms or options.expires_at_ms):
        return
    runtime = task.runtime = task.runtime if task.runtime is not None else TaskRuntime()
    runtime.expires_at_ms = options.expires_at_ms
    if options.expires_in_ms:
        left_ms = options.expires_in_ms - waited_ms
        runtime.expires_at_ms = max(1, min(store.scheduling_ms + left_ms, MAX_MS))
        runtime.expires_at_age = max(1, store.age + left_ms)


def has_expired(store: Store, task: Task) -> bool:
    """Return whether it is too late to start a task, even if housekeeping has not cancelled it yet."""
    runtime = task.runtime
    if runtime is None or not runtime.expires_at_ms:
        return False
    if runtime.expires_at_age:
        return runtime.expires_at_age <= store.age
    return runtime.expires_at_ms <= store.scheduling_ms


def expire_one_task(store: Store) -> bool:
    """Cancel one task that has not started in time. Return False if there is none."""
    seq = due_seq(store.timers.relative_expiries, store.age) or due_seq(store.timers.expiries, store.scheduling_ms)
    if seq is None:
        return False
    transitions.cancel(store, store.by_seq[seq], EXPIRED)
    return True


def start_total_timeout(store: Store, task: Task) -> None:
    """Start the timeout that covers all attempts of a task and the delays between them."""
    if task.options is None or not task.options.total_timeout_ms:
        return
    runtime = task.runtime if task.runtime is not None else TaskRuntime()
    runtime.total_due = store.now.elapsed + task.options.total_timeout_ms
    task.runtime = runtime


def restart_total_timeout(store: Store, task: Task) -> None:
    """Give a task a fresh total timeout if the previous one expired and caused the task to be put on hold.

    This is called when an operator makes the task ready.
    """
    if task.runtime is None or task.runtime.total_due or task.runtime.is_cancelling or is_in_failure_handler(task):
        return
    store.timers.unwatch(task)
    start_total_timeout(store, task)
    store.timers.watch(task)


def enforce_one_total_timeout(store: Store) -> bool:
    """Fail one task whose total timeout has expired, whether it is running or waiting. Return False if none has."""
    seq = due_seq(store.timers.totals, store.now.elapsed)
    if seq is None:
        return False
    task = store.by_seq[seq]
    total_ms = task.options.total_timeout_ms if task.options is not None else 0
    error = TaskError("TotalTimeout", f"the task did not finish within {total_ms} ms of submission")
    is_held = decision_for(task, "deadline", "fail").action == "hold"
    if is_held or not workflows.request_cancellation(store, task, "total_timeout", error):
        fail_task(store, task, error, "", "deadline")
    return True


def enforce_one_deadline(store: Store) -> bool:
    """Cancel one task that has reached its deadline, or give it the highest priority, as its options specify.

    Return False if no deadline has been reached.
    """
    seq = due_seq(store.timers.deadlines, store.scheduling_ms)
    if seq is None:
        return False
    task = store.by_seq[seq]
    if task.options is not None and task.options.at_deadline == "cancel":
        add_cancellation(store, task)
        workflows.cancel(store, task, DEADLINE)
    else:
        _escalate(store, task)
    return True


def _escalate(store: Store, task: Task) -> None:
    """Give a task the highest priority. For a running task, the new priority applies to later attempts."""
    store.tasks.touch(task.id)
    store.timers.unwatch(task)
    is_ready = task.state is State.READY
    if is_ready:
        store.leave(task)
    task.priority = MAX_PRIORITY
    task.runtime = task.runtime if task.runtime is not None else TaskRuntime()
    task.runtime.escalated = True
    if is_ready:
        store.enter(task)
    store.timers.watch(task)
    transitions.record_event(store, task, "escalated")
