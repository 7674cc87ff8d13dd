"""Decides which failed tasks need an operator's attention, and groups them.

Invariant: a failure counts once, for the task that the user submitted. A call that fails while its workflow waits for
it is either handled by that workflow or becomes the cause of the workflow's failure. If the workflow returns or
restarts without having read it, it counts by itself from then on. A task that is skipped because of a dependency
counts too, because it stays failed if that dependency is retried alone. A bulk retry selects the two together.
"""

from quorate.scheduling.model.lifecycle import DEPENDENCY_ERROR
from quorate.scheduling.model.retries import RetryPoint
from quorate.scheduling.model.task import State, Task
from quorate.scheduling.model.types import MAX_FAILED_CALLS, FailedCall


def is_open_failure(task: Task) -> bool:
    """Return whether a task has failed, unless it was superseded, or awaited by a workflow."""
    if task.state is not State.FAILED:
        return False
    runtime = task.runtime
    return runtime is None or not (runtime.failed_while_awaited or runtime.successor_seq)


def has_failed_for_caller(task: Task) -> bool:
    """Return whether a task has failed, and has passed its error to the workflow that called it."""
    return task.state is State.FAILED and task.runtime is not None and task.runtime.failed_while_awaited


def was_retried(task: Task) -> bool:
    return task.runtime is not None and task.runtime.was_retried


def retry_point_of(task: Task) -> RetryPoint:
    """Return what the retry of an ended task would do. Unless it is a workflow, it has no calls to consider."""
    return (task.runtime and task.runtime.retry_outlook.point) or RetryPoint()


def failed_calls_of(task: Task) -> tuple[FailedCall, ...]:
    """Return the calls that made a workflow fail, beginning with the original cause."""
    return task.runtime.summary.failed_calls if task.state is State.FAILED and task.runtime is not None else ()


def describe_as_call(task: Task) -> FailedCall:
    """Describe a task in the same terms as the calls that it has made."""
    return FailedCall(task.handler, "" if task.error is None else task.error.type, task.queue)


def list_causes(task: Task) -> tuple[FailedCall, ...]:
    """Return the calls that made a task fail, beginning with the original cause, and then the task itself."""
    return (*failed_calls_of(task)[: MAX_FAILED_CALLS - 1], describe_as_call(task))


def list_skip_causes(task: Task) -> tuple[FailedCall, ...]:
    """Return `list_causes` of the failed dependency for which a task was skipped, if that is known."""
    # The error decides, because a task that has run its failure handler ends without a `reason`.
    has_dependency_error = task.state is State.FAILED and task.error is not None and task.error.type == DEPENDENCY_ERROR
    return task.runtime.skipped_for if task.runtime is not None and has_dependency_error else ()


def failure_group_of(task: Task) -> str:
    """Return the name of an open failure's group, or "" for any other task."""
    return name_failure_group(task.namespace, list_causes(task)) if is_open_failure(task) else ""


def name_failure_group(namespace: str, causes: tuple[FailedCall, ...]) -> str:
    """Return the name of the group for the `list_causes` of a task.

    The name is `namespace/handler,error`. If a call has caused the failure, it is `namespace/handler,call,error`, and
    the workflow's own error follows if it has another type.
    """
    *calls, failed = causes
    parts = [f"{namespace}/{failed.handler}"]
    if calls:
        parts.append(calls[0].handler)
        if calls[0].error != failed.error:
            parts.append(calls[0].error)
    return ",".join([*parts, failed.error])
