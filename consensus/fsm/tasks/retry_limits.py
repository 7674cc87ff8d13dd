"""The timeouts and the throttle of a task that is retried by hand, which a deploy may have changed since it failed.

Invariants:
- A retry has the timeouts that its handler declares now, unless the submission had chosen others.
- A retry never restores earlier limits of a throttle, which would apply to all tasks that share it.
"""

from msgspec.structs import replace

from quorate.consensus.fsm.store.indexes import EMPTY_RUNTIME, runtime_of
from quorate.consensus.fsm.store.store import Store
from quorate.scheduling.model.options import TaskOptions, Throttle
from quorate.scheduling.model.task import NewTask, Task

_NO_OPTIONS = TaskOptions()


def note_own_timeouts(store: Store, task: Task, new: NewTask) -> None:
    """Record in a task which timeouts of its submission are not those of its handler."""
    total_ms = (new.options or _NO_OPTIONS).total_timeout_ms
    has_own_total = total_ms > 0 and total_ms != _find_declared_options(store, task).total_timeout_ms
    if new.has_own_timeout or has_own_total or task.runtime is not None:
        runtime = runtime_of(task)
        runtime.has_own_timeout, runtime.has_own_total_timeout = new.has_own_timeout, has_own_total


def timeout_for_retry(store: Store, task: Task) -> int:
    """Return the timeout of each attempt in milliseconds."""
    declared = store.declaration_of(task.handler)
    if declared is None or declared.timeout_ms is None or (task.runtime or EMPTY_RUNTIME).has_own_timeout:
        return task.timeout_ms
    return declared.timeout_ms


def options_for_retry(store: Store, task: Task, call: NewTask | None = None) -> TaskOptions | None:
    """Return a task's options with the current total timeout and throttle. `call` is a workflow's repeated request."""
    old = task.options or _NO_OPTIONS
    if call is not None:
        total_ms = (call.options or _NO_OPTIONS).total_timeout_ms
    elif (task.runtime or EMPTY_RUNTIME).has_own_total_timeout or store.declaration_of(task.handler) is None:
        total_ms = old.total_timeout_ms
    else:
        total_ms = _find_declared_options(store, task).total_timeout_ms
    options = replace(old, total_timeout_ms=total_ms, throttle=_find_current_throttle(store, task))
    return task.options if options == old else options


def _find_current_throttle(store: Store, task: Task) -> Throttle | None:
    throttle = (task.options or _NO_OPTIONS).throttle
    if throttle is None:
        return None  # Its claim adopts one that was declared later.
    if (declared := _find_declared_options(store, task).throttle) is not None:
        return declared
    state = store.throttles.records.get((task.namespace, throttle.key))
    return throttle if state is None else Throttle(throttle.key, state.running, state.starts, state.per_ms)


def _find_declared_options(store: Store, task: Task) -> TaskOptions:
    declared = store.declaration_of(task.handler)
    return _NO_OPTIONS if declared is None or declared.options is None else declared.options
