"""Decides which failed tasks need an operator's attention, and groups them.

Invariant: a failure counts once, for the task that the user submitted. A call that fails while its workflow waits for
it is either handled by that workflow or becomes the cause of the workflow's failure.
"""

from quorate.scheduling.model.lifecycle import is_skipped
from quorate.scheduling.model.task import State, Task
from quorate.scheduling.model.types import FailedCall


def is_open_failure(task: Task) -> bool:
    """Return whether a task has failed, unless it was skipped, passed its error to a workflow or was run again."""
    if task.state is not State.FAILED or is_skipped(task.state, task.reason):
        return False
    return task.runtime is None or not (task.runtime.failed_while_awaited or task.runtime.rerun_as)


def was_retried(task: Task) -> bool:
    """Return whether a manual retry has resumed a task, has run it again, or has created it as the new run."""
    runtime = task.runtime
    return runtime is not None and bool(runtime.was_resumed or runtime.rerun_as or runtime.rerun_of)


def failed_calls_of(task: Task) -> tuple[FailedCall, ...]:
    """Return the calls that made a workflow fail, beginning with the original cause."""
    return task.runtime.failed_calls if task.state is State.FAILED and task.runtime is not None else ()


def describe_as_call(task: Task) -> FailedCall:
    """Describe a task in the same terms as the calls that it has made."""
    return FailedCall(task.handler, "" if task.error is None else task.error.type, task.queue)


def failure_group_of(task: Task) -> str:
    """Return the name of an open failure's group, or "" for any other task.

    The name is `namespace/handler,error`. If a call has caused the failure, it is `namespace/handler,call,error`, and
    the workflow's own error follows if it has another type.
    """
    if not is_open_failure(task):
        return ""
    error = describe_as_call(task).error
    parts = [f"{task.namespace}/{task.handler}"]
    if calls := failed_calls_of(task):
        parts.append(calls[0].handler)
        if calls[0].error != error:
            parts.append(calls[0].error)
    return ",".join([*parts, error])
