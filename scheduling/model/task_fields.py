"""Copies of a task's record that have only some of its fields: for a caller who may not read it, and for a retry.

Invariants:
- A field is hidden unless `redact` names it, so a new field is hidden by default.
- A retry keeps a field only if `copy_for_retry` names it, so a new field is reset by default.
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


def copy_for_retry(task: Task) -> Task:
    """Return the record with which an ended task runs again. The caller gives it a state and starts its time limits."""
    return Task(
        # The submission.
        id=task.id,
        seq=task.seq,
        handler=task.handler,
        args=task.args,
        namespace=task.namespace,
        queue=task.queue,
        priority=task.priority,
        key=task.key,
        digest=task.digest,
        not_before_ms=task.not_before_ms,
        deadline_ms=task.deadline_ms,
        timeout_ms=task.timeout_ms,
        after=task.after,
        run_after_failure=task.run_after_failure,
        retry=task.retry,
        labels=task.labels,
        principal=task.principal,
        trace=task.trace,
        submitted_stamp=task.submitted_stamp,
        options=task.options,
        lineage=task.lineage,
        has_recorded_arguments=task.has_recorded_arguments,
        types_digest=task.types_digest,
        # The numbers of the attempts and the timeline continue. See `Task.started_attempts` for `started_stamp`.
        state=task.state,
        attempt=task.attempt,
        fence=task.fence,
        started_stamp=task.started_stamp,
        timeline=task.timeline,
        event_count=task.event_count,
        runtime=None if task.runtime is None else copy_runtime_for_retry(task.runtime),
    )


def copy_runtime_for_retry(runtime: TaskRuntime) -> TaskRuntime:
    """Return the part of a task's runtime state that does not belong to the run that has ended."""
    return TaskRuntime(
        # The submission.
        delay=runtime.delay,
        own_options=runtime.own_options,
        workflow_role=runtime.workflow_role,
        inherits_priority=runtime.inherits_priority,
        undoes=runtime.undoes,
        # What the attempts have shown.
        plans=runtime.plans,
        group_size=runtime.group_size,
        was_retried=runtime.was_retried,
        # What a workflow needs to continue from its journal.
        has_journal=runtime.has_journal,
        variants=runtime.variants,
        published=runtime.published,
        # Its relations to other tasks.
        inherited=runtime.inherited,
        is_ignored=runtime.is_ignored,
        is_needed_for_retry=runtime.is_needed_for_retry,
        successor_seq=runtime.successor_seq,
        skipped_for=runtime.skipped_for,
    )
