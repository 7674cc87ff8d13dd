"""Converts task records to the `TaskInfo` and `TimelineInfo` responses.

Invariant: a response is rendered from one consistent view of the record and is never cached. `args` and `result` are
stored as JSON and passed through without decoding.
"""

from typing import Any, Final

import msgspec

from quorate.api.pauses import PauseInfo
from quorate.api.task_options import render_options
from quorate.api.tasks import (
    ErrorInfo,
    FailedCallInfo,
    HandlerCallInfo,
    PublishedValueInfo,
    RecoveryPlanInfo,
    RetryInfo,
    TaskInfo,
    TimelineEventInfo,
    TimelineInfo,
    WorkflowInfo,
    WorkflowProgressInfo,
)
from quorate.consensus.fsm import StateMachine, TaskFilter
from quorate.consensus.fsm.queries.holds import BlockedSchedule
from quorate.consensus.fsm.records.resources import PauseRecord
from quorate.consensus.protocol.events import TaskEvent
from quorate.node.http.serialization import (
    NULL,
    OMITTED,
    copy_fields,
    format_hlc,
    format_optional_hlc,
    format_optional_time,
    render_value,
)
from quorate.node.security.authorization import Caller
from quorate.scheduling.model.failures import failed_calls_of
from quorate.scheduling.model.journal import CHANGED_CALL
from quorate.scheduling.model.lifecycle import EVENT_DESCRIPTIONS, describe_hold
from quorate.scheduling.model.runtime import RecoveryPlan, TaskRuntime
from quorate.scheduling.model.task import TERMINAL_STATES, Retry, State, Task, TaskError, TimelineEvent, decode_timeline
from quorate.scheduling.model.task_fields import redact
from quorate.scheduling.model.types import trace_id_of

_OPTIONAL_FIELDS: Final = (OMITTED,) * len(TaskInfo.__struct_fields__[TaskInfo.__struct_fields__.index("phase") :])
"""Placeholders that leave the optional `TaskInfo` fields out of the response unless they are set later."""


def render_error(error: TaskError | None) -> ErrorInfo | None:
    if error is None:
        return None
    return msgspec.convert(error.to_fields(), ErrorInfo)


def render_cause(task: Task) -> FailedCallInfo | None:
    calls = failed_calls_of(task)
    return FailedCallInfo(calls[0].handler, calls[0].error) if calls else None


def render_retry(retry: Retry) -> RetryInfo:
    return RetryInfo(retry.max, retry.schedule, retry.on, retry.preset)


def render_pause(pause: PauseRecord) -> PauseInfo:
    return PauseInfo(pause.kind, pause.name, pause.reason, pause.principal, format_hlc(pause.since_stamp))


def render_recovery(task: Task) -> list[RecoveryPlanInfo]:
    return [] if task.runtime is None else [_render_plan(plan) for plan in task.runtime.plans]


def _render_plan(plan: RecoveryPlan) -> RecoveryPlanInfo:
    times = {"delay": plan.delay_ms / 1000, "recovery": plan.recovery_ms / 1000}
    outcome = plan.outcome.replace("_", " ") or None
    return copy_fields(RecoveryPlanInfo, plan, impact=plan.dependents, outcome=outcome, **times)


def render_task(task: Task, machine: StateMachine, caller: Caller) -> TaskInfo:
    """Render a task. A caller that may change it but not read it gets only its identity and progress."""
    workflow = render_workflow(task, machine)
    if not caller.allows("read", task.namespace):
        workflow = workflow and WorkflowInfo(cancel_requested=workflow.cancel_requested)
        task = redact(task, is_submitter=task.principal == caller.principal)
    info = TaskInfo(
        task.id,
        task.state,
        current_reason(task, machine),
        task.handler,
        render_value(task.args),
        task.namespace,
        task.queue,
        task.priority,
        task.key or None,
        task.after,
        "run" if task.run_after_failure else "fail",
        format_optional_time(task.not_before_ms),
        format_optional_time(task.deadline_ms),
        task.timeout_ms / 1000,
        None if task.retry is None else render_retry(task.retry),
        task.labels or {},
        task.attempt,
        task.fence,
        task.peer or None,
        NULL if task.result is None else render_value(task.result),
        render_error(task.error),
        format_hlc(task.submitted_stamp),
        format_optional_hlc(task.started_stamp),
        format_optional_hlc(task.ended_stamp),
        task.principal,
        *_OPTIONAL_FIELDS,
    )
    if task.options is not None:
        render_options(info, task.options, task.throttle)
        if task.options.schedule:
            info.schedule = task.options.schedule
            info.occurrence = format_optional_time(task.options.occurrence_ms)
        _add_failure_handler(info, task)
    if task.runtime is not None and task.runtime.plans:
        info.recovery = render_recovery(task)
    if task.runtime is not None and task.runtime.limits.expires_at_ms:
        info.expires = format_optional_time(task.runtime.limits.expires_at_ms)
    if task.runtime is not None and task.runtime.variants.version:
        info.version = task.runtime.variants.version
    if task.runtime is not None and task.runtime.undoes:
        info.undoes = task.runtime.undoes
    if task.trace:
        info.trace_id = trace_id_of(task.trace)
    if task.lineage is not None:
        info.parent, info.root = task.lineage.visible_in(caller.permissions.namespaces)
    if workflow is not None:
        info.workflow = workflow
        info.cause = render_cause(task) or OMITTED
    if task.has_recorded_arguments:
        info.has_recorded_arguments = True
    return info


def render_workflow(task: Task, machine: StateMachine) -> WorkflowInfo | None:
    if not machine.workflows.is_workflow(task):
        return None
    runtime = task.runtime or TaskRuntime()
    record = machine.workflows.get(task.id)
    info = WorkflowInfo(
        rollouts=runtime.variants.rollouts,
        published=render_published(task),
        next_run=runtime.summary.next_run or None,
        dropped_signals=runtime.summary.dropped_signals,
    )
    status = record or runtime.summary
    info.journal_length = runtime.summary.journal_length if record is None else record.length
    info.unread_signals = status.unread_signals
    info.progress = status.progress and WorkflowProgressInfo(*status.progress)
    if record is not None:
        info.waiting_for = None if task.state is State.READY else record.waiting_for
        info.cancel_requested = record.cancellation is not None and not has_ended(task)
        info.has_changed_call = record.hold == CHANGED_CALL and task.state is State.HELD
        info.awaited_signals = record.awaited_signals
        info.is_waiting = machine.workflows.is_waiting(task)
    return info


def render_published(task: Task) -> dict[str, PublishedValueInfo]:
    if task.runtime is None or task.runtime.published is None:
        return {}
    values = sorted(task.runtime.published.items())
    return {name: PublishedValueInfo(msgspec.Raw(each.value), each.version) for name, each in values}


def _add_failure_handler(info: TaskInfo, task: Task) -> None:
    call = task.options.on_failure if task.options is not None else None
    if call is None:
        return
    info.on_failure = HandlerCallInfo(call.handler, render_value(call.args))
    info.phase = "main"
    info.failure_result = None
    info.failure_error = None
    if (runtime := task.runtime) is not None:
        info.phase = "failure" if runtime.failure_handler.is_active else "main"
        result = runtime.failure_handler.result
        info.failure_result = None if result is None else render_value(result)
        info.failure_error = render_error(runtime.failure_handler.error)


def read_timeline(task: Task) -> list[TimelineEvent]:
    """Return the retained timeline events of a task, oldest first."""
    return decode_timeline(task.timeline, task.event_count)


def describe_event(event: TaskEvent | TimelineEvent) -> dict[str, Any]:
    """Return the converted fields that a task's event has both in its timeline and in an event stream.

    For an event that a handler emitted, `detail` is the event's name. Built-in events have a message and no payload.
    """
    text = str(event.detail)
    detail, _, data = text.partition(" ") if event.kind == "event" else (text, "", "")
    payload = msgspec.Raw(data.encode()) if data else None
    description = EVENT_DESCRIPTIONS.get(event.kind, "")
    return {"peer": event.peer or None, "detail": detail, "data": payload, "description": description}


def render_timeline(task: Task) -> TimelineInfo:
    retained = read_timeline(task)
    events = [
        copy_fields(TimelineEventInfo, event, at=format_hlc(event.stamp), **describe_event(event)) for event in retained
    ]
    return TimelineInfo(task.id, events, task.event_count - len(retained))


def current_reason(task: Task, machine: StateMachine) -> str | None:
    """Return why the task is in its current state. For a ready task, this can be what prevents it from starting."""
    if task.reason:
        return task.reason
    if task.state is State.READY:
        return machine.blocking_reason(task) or None
    return None


def has_ended(task: Task) -> bool:
    return task.state in TERMINAL_STATES


def describe_blocking_run(blocked: BlockedSchedule) -> str:
    """Return a clause that names the run of a blocked schedule, and the held task that keeps that run from ending."""
    held = blocked.held
    if held.id == blocked.run:
        return f"its run {held.id} {describe_hold(held)}"
    return f"its run {blocked.run} waits for task {held.id} ({held.current_handler}), which {describe_hold(held)}"


def matches_filter(machine: StateMachine, task_filter: TaskFilter, task: Task) -> bool:
    """Return whether the task matches the filter.

    For a ready task, the filter's `reason` is also compared with what prevents the task from starting, such as a quota.
    """
    if not task_filter.matches(task):
        return False
    if task_filter.selects_wait and not task_filter.matches_wait(task, machine.workflows.get(task.id)):
        return False
    return task_filter.reason is None or task_filter.reason == current_reason(task, machine)
