"""Enforcement of task deadlines (scheduling time), total timeouts (cluster monotonic time) and expiry.

Invariant: housekeeping handles one task per step and continues in the next log entry if its budget runs out. A manual
retry keeps only a deadline that has not passed.
"""

from msgspec.structs import replace

from quorate.consensus.fsm.lifecycle import timers, transitions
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
from quorate.scheduling.policy.recovery import BUILT_IN

DEADLINE = "deadline"
"""The `reason` of a task that was cancelled at its deadline."""
EXPIRED = "expired"
"""The `reason` of a task that was cancelled because it had not started in time."""
MAX_PRIORITY = 100


def has_expired(store: Store, task: Task) -> bool:
    """Return whether it is too late to start a task, even if housekeeping has not cancelled it yet."""
    if task.runtime is None or not task.runtime.limits.expires_at_ms:
        return False
    return task.runtime.limits.has_expired(store.age, store.scheduling_ms)


def expire(store: Store, task: Task) -> None:
    """Cancel a task that has not started in time."""
    endings.cancel(store, task, EXPIRED)


def remove_past_limits(store: Store, call: NewTask) -> NewTask:
    """Return a copy of `call` in which the deadline and the expiry time are each cleared if they have passed.

    A workflow repeats the call after a manual retry, and a limit in the past could end the new task before it starts.
    """
    options = call.options
    if options is not None and 0 < options.expires_at_ms <= store.scheduling_ms:
        options = replace(options, expires_at_ms=0)
    deadline_ms = call.deadline_ms if call.deadline_ms > store.scheduling_ms else 0
    return replace(call, deadline_ms=deadline_ms, options=options)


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
    timers.mark_escalated(store, task)
    with store.reorder(task):
        task.priority = MAX_PRIORITY
        runtime_of(task).inherits_priority = False
    transitions.record_event(store, task, "escalated")
    pass_priority_to_children(store, task)
