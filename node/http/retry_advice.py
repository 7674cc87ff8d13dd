"""Finds what a user must know before retrying a failed task. This can need other tasks from the history."""

from typing import NamedTuple

from quorate.consensus.replica.lookup import find_retry_effect, preview_retry
from quorate.consensus.replica.replica import Replica
from quorate.node.security.authorization import Caller
from quorate.scheduling.model.failures import has_failed_for_caller
from quorate.scheduling.model.retries import RetryEffect
from quorate.scheduling.model.task import State, Task


class RetryAdvice(NamedTuple):
    """See `WorkflowInfo.retry_effect` and `TaskInfo.failed_workflow`."""

    effect: RetryEffect | None = None
    failed_workflow: str | None = None
    is_superseded: bool = False
    """Whether the task is debounced and a newer one has had its unique key, so that it cannot be retried."""


def advise_retry(replica: Replica, task: Task, caller: Caller) -> RetryAdvice:
    if task.state is not State.FAILED or not caller.allows("read", task.namespace):
        return RetryAdvice()
    if task.runtime is None:
        return RetryAdvice(is_superseded=_is_superseded(replica, task))
    effect = None if has_failed_for_caller(task) else find_retry_effect(replica, task, None)
    outermost = task
    while outermost.lineage is not None and has_failed_for_caller(outermost):
        parent = replica.find(outermost.lineage.parent)
        if parent is None or parent.state is not State.FAILED or not caller.allows("read", parent.namespace):
            break
        outermost = parent
    return RetryAdvice(effect, None if outermost is task else outermost.id, _is_superseded(replica, task))


def _is_superseded(replica: Replica, task: Task) -> bool:
    if task.options is None or not task.options.debounce_ms:
        return False
    rejection = preview_retry(replica, task, None)
    return rejection is not None and rejection.reason == "superseded_task"
