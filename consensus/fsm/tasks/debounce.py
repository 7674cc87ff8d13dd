"""Debounced tasks, which a later submission with the same unique key replaces and postpones.

Invariants:
- A task is replaced only before its first attempt. Claims and submissions are ordered by the log, so a submission
  either changes what that attempt receives or creates a task of its own.
- The options and the principal are replaced together with the arguments, so nothing that one principal has requested
  runs with the permissions of another.
- All times are ages of the cluster, which a step of the wall clocks does not change.
"""

from quorate.consensus.fsm.resources.priority import update_boost
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import transitions
from quorate.consensus.fsm.tasks.deadlines import start_expiry, start_total_timeout
from quorate.consensus.fsm.tasks.failures import is_in_failure_handler
from quorate.scheduling.model.task import NewTask, State, Task, TaskRuntime
from quorate.scheduling.model.types import MAX_MS


def is_replaceable(task: Task | NewTask) -> bool:
    """Return whether a task is debounced and still waits for its first attempt."""
    if task.options is None or not task.options.debounce_ms:
        return False
    return isinstance(task, NewTask) or not (
        task.started_attempts or task.state is State.HELD or is_in_failure_handler(task)
    )


def is_outdated(store: Store, new: NewTask, task: Task | NewTask) -> bool:
    """Return whether `task` has received a later submission while `new` was waiting in an outbox."""
    runtime = task.runtime if isinstance(task, Task) else None
    return runtime is not None and runtime.debounced_age > max(0, store.age - new.waited_ms)


def postpone(store: Store, task: Task, waited_ms: int) -> None:
    """Set the start time of a task, if it is debounced. Its latest submission has already waited for `waited_ms`."""
    options = task.options
    if options is None or not options.debounce_ms:
        return
    runtime = task.runtime = task.runtime or TaskRuntime()
    if options.debounce_max_ms:
        limit = store.age + options.debounce_max_ms
        runtime.debounce_limit_age = min(limit, runtime.debounce_limit_age or limit)
    start = store.age + options.debounce_ms
    runtime.delay_until_age = start = min(start, runtime.debounce_limit_age or start)
    task.not_before_ms = max(1, min(store.scheduling_ms + start - store.age, MAX_MS))
    if not waited_ms:  # The time of a submission from an outbox is too inexact to discard the next one from there.
        runtime.debounced_age = store.age


def replace_submission(store: Store, task: Task, new: NewTask, deadline_ms: int) -> None:
    """Give a waiting task the contents of a later submission. It keeps its ID, idempotency key, parent and timeline."""
    transitions.stop(store, task)
    store.detach(task)
    task.args, task.options, task.labels, task.retry = new.args, new.options, new.labels, new.retry
    task.queue, task.priority, task.principal, task.trace = new.queue, new.priority, new.principal, new.trace
    task.timeout_ms, task.deadline_ms = new.timeout_ms, deadline_ms
    runtime = task.runtime = task.runtime or TaskRuntime()
    runtime.expires_at_ms = runtime.expires_at_age = runtime.total_due = 0
    runtime.escalated = False
    start_expiry(store, task, new.waited_ms)
    start_total_timeout(store, task)
    postpone(store, task, new.waited_ms)
    store.attach(task)
    store.stale_priorities.update(dict.fromkeys((*task.after, task.id)))
    if task.state is not State.READY or runtime.delay_until_age > store.age:
        transitions.enqueue(store, task, "debounced")
        return
    # The task keeps its place in the queue, or else steady submissions would keep it behind a backlog forever.
    update_boost(store, task)
    store.enter(task)
    transitions.record_event(store, task, "debounced")
