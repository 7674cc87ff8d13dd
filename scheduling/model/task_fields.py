"""Hides the fields of a task record that need the `read` permission.

Invariants:
- A field is hidden unless `redact` names it, so a new field is hidden by default.
"""

from msgspec.structs import replace

from quorate.scheduling.model.runtime import TaskRuntime
from quorate.scheduling.model.task import Task


def redact(task: Task, *, is_submitter: bool) -> Task:
    """Return a copy of a task with only the fields that a caller without the `read` permission may see.

    Any such caller sees the task's identity and progress. Its submitter also sees the values that it has supplied.
    """
    redacted = Task(
        id=task.id,
        seq=task.seq,
        handler=task.handler,
        args=b"null",
        namespace=task.namespace,
        queue=task.queue,
        priority=task.priority,
        key="",
        digest=b"",
        not_before_ms=task.not_before_ms,
        deadline_ms=task.deadline_ms,
        timeout_ms=task.timeout_ms,
        after=task.after,
        run_after_failure=task.run_after_failure,
        retry=task.retry,
        labels=None,
        principal=task.principal,
        trace="",
        submitted_stamp=task.submitted_stamp,
        state=task.state,
        attempt=task.attempt,
        fence=task.fence,
        peer=task.peer,
        started_stamp=task.started_stamp,
        ended_stamp=task.ended_stamp,
        runtime=None if task.runtime is None else TaskRuntime(),
        has_recorded_arguments=task.has_recorded_arguments,
    )
    if not is_submitter:
        return redacted
    return replace(redacted, args=task.args, key=task.key, labels=task.labels, trace=task.trace, options=task.options)
