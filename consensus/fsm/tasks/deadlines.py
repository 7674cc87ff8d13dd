"""Enforcement of task deadlines (scheduling time), total timeouts (cluster monotonic time) and expiry.

Invariant: housekeeping handles one task per step and continues in the next log entry if its budget runs out. A manual
retry keeps only a deadline that has not passed.
"""

from msgspec.structs import replace

from quorate.consensus.fsm.lifecycle import transitions
from quorate.consensus.fsm.lifecycle.peer_failures import add_plan
from quorate.consensus.fsm.resources.priority import pass_priority_to_children
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import endings
from quorate.consensus.fsm.tasks.failures import decision_for, fail_task
from quorate.consensus.fsm.workflows import runs
from quorate.consensus.protocol.commands import PlannedRecovery
from quorate.scheduling.messages import coded
from quorate.scheduling.model.task import NewTask, Task, TaskError
from quorate.scheduling.model.types import MAX_MS
from quorate.scheduling.policy.recovery import BUILT_IN

DEADLINE = "deadline"
"""The `reason` of a task that was cancelled at its deadline."""
EXPIRED = "expired"
"""The `reason` of a task that was cancelled because it had not started in time."""
MAX_PRIORITY = 100


def start_expiry(store: Store, task: Task, waited_ms: int) -> None:
    """Set the time at which a new task expires. Its submission has already waited for `waited_ms`.

    A fixed time is a Unix time. A duration is also stored as an age of the cluster, which no clock change affects.
    """
    options = task.options
    if options is None or not (options.expires_in_ms or options.expires_at_ms):
        return
    runtime = runtime_of(task)
    if not options.expires_in_ms:
        runtime.limits = replace(runtime.limits, expires_at_ms=options.expires_at_ms)
        return
    # The time left is negative after a long wait in an outbox. The times must stay above 0, which means "never".
    left_ms = options.expires_in_ms - waited_ms
    at_ms = max(1, min(store.scheduling_ms + left_ms, MAX_MS))
    runtime.limits = replace(runtime.limits, expires_at_ms=at_ms, expires_at_age=max(1, store.age + left_ms))


def has_expired(store: Store, task: Task) -> bool:
    """Return whether it is too late to start a task, even if housekeeping has not cancelled it yet."""
    if task.runtime is None or not task.runtime.limits.expires_at_ms:
        return False
    return task.runtime.limits.has_expired(store.age, store.scheduling_ms)


def expire(store: Store, task: Task) -> None:
    """Cancel a task that has not started in time."""
    endings.cancel(store, task, EXPIRED)


def deadline_for_retry(store: Store, task: Task | NewTask) -> int:
    """Return the deadline that a manual retry keeps, or 0 if the task has none or it has passed.

    A deadline in the past could cancel the retry before it starts.
    """
    return task.deadline_ms if task.deadline_ms > store.scheduling_ms else 0


def remove_past_limits(store: Store, call: NewTask) -> NewTask:
    """Return a copy of `call` in which the deadline and the expiry time are each cleared if they have passed.

    A workflow repeats the call after a manual retry, and a limit in the past could end the new task before it starts.
    """
    options = call.options
    if options is not None and 0 < options.expires_at_ms <= store.scheduling_ms:
        options = replace(options, expires_at_ms=0)
    return replace(call, deadline_ms=deadline_for_retry(store, call), options=options)


def start_total_timeout(store: Store, task: Task) -> None:
    """Start the timeout that covers all attempts of a task and the delays between them."""
    if task.options is not None and task.options.total_timeout_ms:
        runtime = runtime_of(task)
        runtime.limits = replace(runtime.limits, total_due=store.now.elapsed + task.options.total_timeout_ms)


def restart_total_timeout(store: Store, task: Task) -> None:
    """Give a task a fresh total timeout if the previous one expired and caused the task to be put on hold.

    This is called when an operator makes the task ready.
    """
    if task.runtime is None or task.runtime.limits.total_due:
        return  # The task has no total timeout, or it is still counting down. `total_due` is 0 once it has fired.
    if task.runtime.is_cancelling or task.is_in_failure_handler:
        return  # The total timeout does not apply to a cleanup or to a failure handler.
    with store.timers.edit_limits(task):
        start_total_timeout(store, task)


def enforce_total_timeout(store: Store, task: Task) -> None:
    """Fail a running or waiting task whose total timeout has expired, or hold it if its recovery strategy says so.

    The strategy's decision for a missed deadline also applies to this timeout.
    """
    total_ms = task.options.total_timeout_ms if task.options is not None else 0
    error = TaskError.detected("TotalTimeout", coded("task.total_timeout", timeout_ms=total_ms))
    should_hold = decision_for(task, "deadline", default_action="fail").action == "hold"
    if not should_hold and runs.request_cancellation(store, task, "total_timeout", error):
        return  # The task is a started workflow, and `request_cancellation` has told it to clean up before it ends.
    fail_task(store, task, error, reason="", failure="deadline")  # This also applies a decision to hold the task.


def enforce_deadline(store: Store, task: Task) -> None:
    """Cancel a task that has reached its deadline, or give it the highest priority, as its options specify."""
    if task.options is not None and task.options.at_deadline == "cancel":
        # Show the cancellation among the task's recovery decisions. No strategy can plan "cancel", so "fail" is only a
        # placeholder, which `action` replaces.
        add_plan(store, task, PlannedRecovery("deadline", "fail", BUILT_IN), action="cancel")
        endings.cancel_gracefully(store, task, DEADLINE)
        return
    with store.reorder(task), store.timers.edit_limits(task) as runtime:
        task.priority = MAX_PRIORITY
        runtime.inherits_priority = False
        runtime.limits = replace(runtime.limits, is_escalated=True)  # The deadline must not fire again.
    transitions.record_event(store, task, "escalated")
    pass_priority_to_children(store, task)
