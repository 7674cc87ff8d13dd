"""Finds what a user must know before retrying a failed task. This can need other tasks from the history."""

from typing import NamedTuple

from quorate.consensus.protocol.commands import Refused
from quorate.consensus.replica.lookup import has_child_obstacle, preview_retry
from quorate.consensus.replica.replica import Replica
from quorate.node.security.authorization import Caller
from quorate.scheduling.model.task import State, Task


class RetryAdvice(NamedTuple):
    """See `WorkflowInfo.obstacle` and `TaskInfo.failed_workflow`."""

    obstacle: str | None = None
    failed_workflow: str | None = None
    is_superseded: bool = False
    """Whether the task is debounced and a newer one has had its unique key, so that it cannot be retried."""


def advise_retry(replica: Replica, task: Task, caller: Caller) -> RetryAdvice:
    if task.state is not State.FAILED or not caller.allows("read", task.namespace):
        return RetryAdvice()
    if task.runtime is None:
        return RetryAdvice(is_superseded=_is_superseded(replica, task))
    obstacle = replica.machine.find_obstacle(task) or ("child" if has_child_obstacle(replica, task) else None)
    outermost = task
    while outermost.lineage is not None and outermost.runtime is not None and outermost.runtime.failed_while_awaited:
        parent = replica.find(outermost.lineage.parent)
        if parent is None or parent.state is not State.FAILED or not caller.allows("read", parent.namespace):
            break
        outermost = parent
    return RetryAdvice(obstacle, None if outermost is task else outermost.id, _is_superseded(replica, task))


def _is_superseded(replica: Replica, task: Task) -> bool:
    if task.options is None or not task.options.debounce_ms:
        return False
    verdict = preview_retry(replica, task, rerun=True)
    return isinstance(verdict, Refused) and verdict.reason == "superseded_task"
