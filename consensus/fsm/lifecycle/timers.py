"""The timers of a task: its start delay, expiry, deadline, total timeout, attempt timeout and the clock of a stall.

`tasks/deadlines.py` and `tasks/failures.py` decide what happens when a timer fires.

Invariant: the functions that take an unfinished task mark it as changed and keep `Store.timers` up to date. The others
prepare a record that is in no index yet, and say so.
"""

from msgspec.structs import replace

from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import Store
from quorate.scheduling.model.options import TaskOptions
from quorate.scheduling.model.runtime import NO_TIME_LIMITS, TimeLimits
from quorate.scheduling.model.task import NewTask, Task
from quorate.scheduling.model.types import MAX_MS

TIMEOUT_PRECISION_MS = 500
"""The end of an attempt's timeout moves by no less than this, so that quick writes need not change the task."""


def apply_submission(store: Store, task: Task, new: NewTask) -> None:
    """Give an unindexed task the deadline, the expiry and the debounced start that a submission requests."""
    set_deadline(store, task, new)
    if task.runtime is not None:
        task.runtime.limits = NO_TIME_LIMITS
    if new.options is None:
        return
    if new.options.expires_in_ms or new.options.expires_at_ms:
        runtime_of(task).limits = _expiry_of(store, new.options, new.waited_ms)
    if new.options.debounce_ms:
        _postpone(store, task, new.options)


def set_deadline(store: Store, task: Task, new: NewTask) -> None:
    """Give an unindexed task the deadline of a submission. Time in an outbox counts towards a relative one."""
    if new.deadline_in_ms:
        task.deadline_ms = _unix_time_in(store, new.deadline_in_ms - new.waited_ms)
    else:
        task.deadline_ms = new.deadline_ms


def clear_past_deadline(store: Store, task: Task) -> None:
    """Clear the deadline of an unindexed task if it has passed, because it could cancel a retry before it starts."""
    if task.deadline_ms <= store.scheduling_ms:
        task.deadline_ms = 0


def _expiry_of(store: Store, options: TaskOptions, waited_ms: int) -> TimeLimits:
    """Return a fixed expiry as a Unix time, and a duration also as an age, which no clock change affects."""
    if not options.expires_in_ms:
        return TimeLimits(expires_at_ms=options.expires_at_ms)
    left_ms = options.expires_in_ms - waited_ms
    return TimeLimits(expires_at_ms=_unix_time_in(store, left_ms), expires_at_age=max(1, store.age + left_ms))


def _postpone(store: Store, task: Task, options: TaskOptions) -> None:
    """Delay the start of a debounced task by `debounce_ms` from now, within the limit of `debounce_max_ms`."""
    runtime = runtime_of(task)
    runtime.delay = runtime.delay.debounced(store.age, options.debounce_ms, options.debounce_max_ms)
    task.not_before_ms = _unix_time_in(store, runtime.delay.until_age - store.age)


def _unix_time_in(store: Store, left_ms: int) -> int:
    """Return the time after `left_ms`, which is negative after a long wait in an outbox, but never 0 ("no timer")."""
    return max(1, min(store.scheduling_ms + left_ms, MAX_MS))


def start_total_timeout(store: Store, task: Task) -> None:
    """Start the timeout that covers all attempts of an unindexed task and the delays between them."""
    if task.options is not None and task.options.total_timeout_ms:
        runtime = runtime_of(task)
        runtime.limits = replace(runtime.limits, total_due=store.now.elapsed + task.options.total_timeout_ms)


def restart_total_timeout(store: Store, task: Task) -> None:
    """Give a task a fresh total timeout if the previous one has fired and caused the task to be put on hold."""
    if task.options is None or not task.options.total_timeout_ms or runtime_of(task).limits.total_due:
        return  # The task has no total timeout, or it is still counting down.
    if runtime_of(task).is_cancelling or task.is_in_failure_handler:
        return  # The total timeout does not apply to a cleanup or to a failure handler.
    _change_limits(store, task, total_due=store.now.elapsed + task.options.total_timeout_ms)


def stop_total_timeout(store: Store, task: Task) -> None:
    _change_limits(store, task, total_due=0)


def stop_expiry(store: Store, task: Task) -> None:
    """Remove the expiry time of a task, which limits only the wait for its first attempt."""
    if task.runtime is not None and task.runtime.limits.expires_at_ms:
        _change_limits(store, task, expires_at_ms=0, expires_at_age=0)


def mark_escalated(store: Store, task: Task) -> None:
    """Record that a task's deadline has raised its priority, so that the deadline does not fire again."""
    _change_limits(store, task, is_escalated=True)


def mark_cancelling(store: Store, task: Task) -> None:
    """Record that a workflow is cleaning up, which neither its total timeout nor its deadline may interrupt."""
    stop_total_timeout(store, task)
    store.timers.adjust_limits(task, -1)
    runtime_of(task).is_cancelling = True
    store.timers.adjust_limits(task, 1)


def _change_limits(store: Store, task: Task, **changes: int) -> None:
    store.tasks.touch(task.id)
    store.timers.adjust_limits(task, -1)
    runtime = runtime_of(task)
    runtime.limits = replace(runtime.limits, **changes)
    store.timers.adjust_limits(task, 1)


def restart_attempt_timeout(store: Store, task: Task, step_timeout_ms: int) -> None:
    """Give a running attempt its full time again, or the time of its current step if that is longer.

    The timeout of a workflow's attempt only detects that it hangs, so it counts from the latest write. A `timeout_ms`
    of 0 means that the task has no timeout.
    """
    if not task.timeout_ms:
        return
    due_ms = min(store.now.elapsed + max(task.timeout_ms, step_timeout_ms) + store.bounds.attempt_grace_ms, MAX_MS)
    if abs(due_ms - task.due_ms) >= TIMEOUT_PRECISION_MS:
        store.tasks.touch(task.id)
        store.timers.adjust(task, -1)
        task.due_ms = due_ms
        store.timers.adjust(task, 1)


def record_stall(store: Store, task: Task) -> int:
    """Note that an attempt has stalled, and return the milliseconds since the first of the consecutive stalls."""
    store.tasks.touch(task.id)
    runtime = runtime_of(task)
    if runtime.stalled_age is None:
        runtime.stalled_age = store.age
    return store.age - runtime.stalled_age


def end_stall(store: Store, task: Task) -> None:
    """Note that a task has made progress, so that it is tried for the full time if it stalls again."""
    if task.runtime is not None and task.runtime.stalled_age is not None:
        store.tasks.touch(task.id)
        task.runtime.stalled_age = None
