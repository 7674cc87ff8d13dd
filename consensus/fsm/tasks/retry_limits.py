"""The options of a task that is retried by hand, which a deploy may have changed since it failed.

Invariants:
- A retry has the queue, retry policy, timeouts, placement and failure handler that its handler declares now, except
  for those that the submission had chosen.
- A retry never restores earlier limits of a throttle, which would apply to all tasks that share it.
"""

from msgspec.structs import replace

from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import Store
from quorate.scheduling.model.options import DEFAULT_OPTIONS, OwnOptions, TaskOptions, Throttle
from quorate.scheduling.model.runtime import EMPTY_RUNTIME
from quorate.scheduling.model.task import NewTask, Retry, Task

_DECLARED_FIELDS: OwnOptions = ("total_timeout_ms", "requires", "where", "prefer", "on_failure")
"""The fields of `TaskOptions` that follow the declaration."""


def note_own_options(store: Store, task: Task, new: NewTask) -> None:
    """Record in a task which options of its submission are not those of its handler.

    A manual retry keeps these options, and takes all others from the handler's current declaration.
    """
    # "queue", "retry" and "timeout" count as chosen if the submission lists them in `own_options`.
    own = [name for name in new.own_options if name not in _DECLARED_FIELDS]
    if new.options is not None:
        # The `_DECLARED_FIELDS`, such as `on_failure`, count as chosen if they are set and differ from the handler's
        # declaration, whether or not the submission lists them.
        declared = _find_declared_options(store, task)
        given = [name for name in _DECLARED_FIELDS if getattr(new.options, name)]
        own += [name for name in given if getattr(new.options, name) != getattr(declared, name)]
    if own or task.runtime is not None:  # Replace an earlier list, but create no runtime record for an empty one.
        runtime_of(task).own_options = tuple(dict.fromkeys(own))


def queue_for_retry(store: Store, task: Task) -> str:
    """Return the queue that the handler declares now, unless the submission has chosen its own."""
    declared = store.declaration_of(task.handler)
    if declared is None or "queue" in _list_own_options(task):
        return task.queue
    return declared.queue or "default"


def policy_for_retry(store: Store, task: Task) -> Retry | None:
    """Return the retry policy that a task has after a manual retry, which is the one that its handler declares now.

    The task keeps its old policy if its submission chose that policy. It also does so if the handler declares none,
    because the old policy may be the cluster's default.
    """
    declared = store.declaration_of(task.handler)
    if declared is None or declared.retry is None or "retry" in _list_own_options(task):
        return task.retry
    return declared.retry


def timeout_for_retry(store: Store, task: Task) -> int:
    """Return the timeout of each attempt in milliseconds."""
    declared = store.declaration_of(task.handler)
    if declared is None or declared.timeout_ms is None or "timeout" in _list_own_options(task):
        return task.timeout_ms
    return declared.timeout_ms


def options_for_retry(store: Store, task: Task, call: NewTask | None = None) -> TaskOptions | None:
    """Return the options with which an ended task runs again.

    For a manual retry, the `_DECLARED_FIELDS` come from the handler's current declaration, except those that the
    submission had chosen. If a retried workflow repeats the task, these fields come from `call`, its new request.
    In both cases, the throttle gets its current limits, and all other options stay as they were.
    """
    old = task.options or DEFAULT_OPTIONS
    if call is not None:  # The workflow's code has just made the request, so all its options are current.
        changes = {name: getattr(call.options or DEFAULT_OPTIONS, name) for name in _DECLARED_FIELDS}
    elif store.declaration_of(task.handler) is not None:
        declared = _find_declared_options(store, task)
        changes = {name: getattr(declared, name) for name in _DECLARED_FIELDS if name not in _list_own_options(task)}
    else:
        changes = {}
    options = replace(old, throttle=_find_current_throttle(store, task), **changes)
    return task.options if options == old else options  # A task without options must not get empty ones.


def _list_own_options(task: Task) -> OwnOptions:
    return (task.runtime or EMPTY_RUNTIME).own_options


def _find_current_throttle(store: Store, task: Task) -> Throttle | None:
    """Return the throttle for the retry of a task, with the limits that apply now.

    The limits of a task's throttle become those of all tasks that share its key, so a retry must not bring back old
    ones. They come from the handler's declaration, or else from the throttle's current state. The task keeps its own
    only if neither exists.
    """
    throttle = (task.options or DEFAULT_OPTIONS).throttle
    if throttle is None:
        return None  # If the handler has declared a throttle since, the task gets it when it is claimed.
    if (declared := _find_declared_options(store, task).throttle) is not None:
        return declared
    state = store.throttles.records.get((task.namespace, throttle.key))
    return throttle if state is None else Throttle(throttle.key, state.running, state.starts, state.per_ms)


def _find_declared_options(store: Store, task: Task) -> TaskOptions:
    declared = store.declaration_of(task.handler)
    return DEFAULT_OPTIONS if declared is None or declared.options is None else declared.options
