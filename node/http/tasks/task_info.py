"""Converts task records to the `TaskInfo` and `TimelineInfo` responses.

Invariant: a response is rendered from one consistent view of the record and is never cached. `args` and `result` are
stored as JSON and passed through without decoding.
"""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any, Final

import msgspec
from msgspec import UNSET, UnsetType

from quorate.node.http.ports import MachineView
from quorate.node.wire.order_model import render_throttle
from quorate.scheduling.model.group import user_key
from quorate.scheduling.model.lifecycle import EVENT_DESCRIPTIONS
from quorate.scheduling.model.options import IslandOptions, RecoveryPlan, TaskOptions
from quorate.scheduling.model.task import TERMINAL_STATES, State, Task, TaskError, TimelineEvent
from quorate.scheduling.placement.constraints import dump_constraints
from quorate.scheduling.placement.resources import to_units

NULL: Final = msgspec.Raw(b"null")


class ErrorInfo(msgspec.Struct):
    type: str
    message: str
    code: str
    traceback: str


class RetryInfo(msgspec.Struct, omit_defaults=True):
    max: int
    schedule: tuple[float, ...]
    on: tuple[str, ...]
    preset: str = ""


class HandlerCallInfo(msgspec.Struct):
    handler: str
    args: msgspec.Raw


class RecoveryPlanInfo(msgspec.Struct):
    failure: str
    action: str
    strategy: str
    attempt: int
    impact: int
    delay: float
    recovery: float
    outcome: str | None


class _FailureHandlerFields(msgspec.Struct, frozen=True):
    phase: str
    on_failure: HandlerCallInfo
    failure_result: msgspec.Raw
    failure_error: ErrorInfo | None


def render_error(error: TaskError | None) -> ErrorInfo | None:
    return None if error is None else ErrorInfo(error.type, error.message, error.code, error.traceback)


def render_retry(task: Task) -> RetryInfo | None:
    retry = task.retry
    return None if retry is None else RetryInfo(retry.max, retry.schedule, retry.on, retry.preset)


def _failure_handler_fields(task: Task) -> _FailureHandlerFields | None:
    handler = task.options.on_failure if task.options is not None else None
    if handler is None:
        return None
    runtime = task.runtime
    handled = runtime.handled if runtime is not None else None
    return _FailureHandlerFields(
        phase="failure" if runtime is not None and runtime.failing else "main",
        on_failure=HandlerCallInfo(handler.handler, msgspec.Raw(handler.args)),
        failure_result=NULL if handled is None else msgspec.Raw(handled),
        failure_error=render_error(runtime.handling_error) if runtime is not None else None,
    )


def render_recovery(task: Task) -> list[RecoveryPlanInfo]:
    return [] if task.runtime is None else [_render_plan(plan) for plan in task.runtime.plans]


def _render_plan(plan: RecoveryPlan) -> RecoveryPlanInfo:
    return RecoveryPlanInfo(
        plan.failure,
        plan.action,
        plan.strategy,
        plan.attempt,
        plan.dependents,
        plan.delay_ms / 1000,
        plan.recovery_ms / 1000,
        plan.outcome or None,
    )


encode: Final = msgspec.json.Encoder().encode


class TaskInfo(msgspec.Struct):
    id: str
    state: State
    reason: str | None
    handler: str
    args: msgspec.Raw
    namespace: str
    queue: str
    priority: int
    key: str | None
    after: tuple[str, ...]
    on_dependency_failure: str
    not_before: str | None
    deadline: str | None
    timeout: float
    retry: RetryInfo | None
    labels: Mapping[str, str]
    attempt: int
    fence: int
    peer: str | None
    result: msgspec.Raw
    error: ErrorInfo | None
    submitted_at: str
    started_at: str | None
    ended_at: str | None
    principal: str
    phase: str | UnsetType = UNSET
    on_failure: HandlerCallInfo | UnsetType = UNSET
    failure_result: msgspec.Raw | UnsetType = UNSET
    failure_error: ErrorInfo | UnsetType | None = UNSET
    recovery: Sequence[RecoveryPlanInfo] | UnsetType = UNSET
    requires: Mapping[str, int | float] | UnsetType = UNSET
    where: Mapping[str, Any] | UnsetType = UNSET
    prefer: Mapping[str, Any] | UnsetType = UNSET
    strategy: str | UnsetType = UNSET
    at_deadline: str | UnsetType = UNSET
    total_timeout: float | UnsetType = UNSET
    schedule: str | UnsetType = UNSET
    occasion: str | UnsetType | None = UNSET
    throttle: Mapping[str, Any] | UnsetType = UNSET
    group: str | UnsetType = UNSET
    stage: str | UnsetType = UNSET
    compensate: HandlerCallInfo | UnsetType = UNSET
    on_partition: str | UnsetType = UNSET
    island: str | UnsetType = UNSET
    on_conflict: str | UnsetType = UNSET
    merge: str | UnsetType = UNSET
    config: str | UnsetType = UNSET
    version: str | UnsetType = UNSET


class TaskListInfo(msgspec.Struct):
    tasks: list[TaskInfo]
    cursor: str | None


class TimelineEventInfo(msgspec.Struct, omit_defaults=True):
    kind: str
    at: str
    attempt: int
    peer: str | None
    detail: str
    data: msgspec.Raw | None = None
    meaning: str = ""


class TimelineInfo(msgspec.Struct):
    id: str
    events: list[TimelineEventInfo]
    dropped: int


def render_task(task: Task, machine: MachineView) -> TaskInfo:
    info = TaskInfo(
        task.id,
        task.state,
        current_reason(task, machine),
        task.handler,
        msgspec.Raw(task.args),
        task.namespace,
        task.queue,
        task.priority,
        user_key(task.key) or None,
        task.after,
        "run" if task.run_after_failure else "fail",
        format_optional_time(task.not_before_ms),
        format_optional_time(task.deadline_ms),
        task.timeout_ms / 1000,
        render_retry(task),
        task.labels or {},
        task.attempt,
        task.fence,
        task.peer or None,
        NULL if task.result is None else msgspec.Raw(task.result),
        render_error(task.error),
        format_hlc(task.submitted_stamp),
        format_optional_hlc(task.started_stamp),
        format_optional_hlc(task.ended_stamp),
        task.principal,
    )
    if task.options is not None:
        _add_options(info, task.options)
        if task.options.schedule:
            info.schedule, info.occasion = task.options.schedule, format_optional_time(task.options.occurrence_ms)
        if task.options.island is not None:
            _add_island_options(info, task.options.island)
        _add_failure_handler(info, task)
    if task.runtime is not None and task.runtime.plans:
        info.recovery = render_recovery(task)
    if task.runtime is not None and task.runtime.version:
        info.version = task.runtime.version
    return info


def _add_failure_handler(info: TaskInfo, task: Task) -> None:
    handling = _failure_handler_fields(task)
    if handling is not None:
        info.phase, info.on_failure = handling.phase, handling.on_failure
        info.failure_result, info.failure_error = handling.failure_result, handling.failure_error


def _add_options(info: TaskInfo, options: TaskOptions) -> None:
    if options.requires:
        info.requires = {name: to_units(amount) for name, amount in options.requires.items()}
    if options.where:
        info.where = dump_constraints(options.where)
    if options.prefer:
        info.prefer = dump_constraints(options.prefer)
    if options.strategy:
        info.strategy = options.strategy
    if options.at_deadline != "nothing":
        info.at_deadline = options.at_deadline
    if options.total_timeout_ms:
        info.total_timeout = options.total_timeout_ms / 1000
    if options.throttle is not None:
        info.throttle = render_throttle(options.throttle)
    if options.group:
        info.group, info.stage = options.group, options.stage
    if options.compensate is not None:
        info.compensate = HandlerCallInfo(options.compensate.handler, msgspec.Raw(options.compensate.args))
    if options.config:
        info.config = options.config


def _add_island_options(info: TaskInfo, island: IslandOptions) -> None:
    info.on_partition, info.island = island.on_partition, "run" if island.run else "wait"
    info.on_conflict = island.on_conflict
    if island.merge:
        info.merge = island.merge
    if island.compensation is not None:
        info.compensate = HandlerCallInfo(island.compensation.handler, msgspec.Raw(island.compensation.args))


def read_timeline(task: Task) -> list[TimelineEvent]:
    """Return the retained timeline events of a task, oldest first."""
    return _decode_timeline(task.timeline, min(task.event_count, MAX_TIMELINE_EVENTS)) if task.event_count else []


MAX_TIMELINE_EVENTS: Final = 64
"""Number of events that `Task.timeline` retains."""
_timeline_decoder: Final = msgspec.msgpack.Decoder(list[TimelineEvent])


def _decode_timeline(data: bytes, count: int) -> list[TimelineEvent]:
    """Decode concatenated MessagePack values by prefixing them with an "array 16" header."""
    return _timeline_decoder.decode(b"\xdc" + count.to_bytes(2) + data)


def split_custom_event(kind: str, detail: str) -> tuple[str, msgspec.Raw | None]:
    """Split a custom event into its name and JSON payload. Other events keep their detail and have no payload."""
    if kind != "event":
        return detail, None
    name, _, data = detail.partition(" ")
    return name, msgspec.Raw(data.encode()) if data else None


def render_timeline(task: Task) -> TimelineInfo:
    retained = read_timeline(task)
    events = [
        TimelineEventInfo(
            event.kind,
            format_hlc(event.stamp),
            event.attempt,
            event.peer or None,
            *split_custom_event(event.kind, event.detail),
            EVENT_DESCRIPTIONS.get(event.kind, ""),
        )
        for event in retained
    ]
    return TimelineInfo(task.id, events, task.event_count - len(retained))


def current_reason(task: Task, machine: MachineView) -> str | None:
    """Return the task's stored reason, or the condition that currently blocks a ready task."""
    if task.reason:
        return task.reason
    if task.state is State.READY:
        return machine.blocking_reason(task) or None
    return None


def has_ended(task: Task) -> bool:
    return task.state in TERMINAL_STATES


@lru_cache(maxsize=4096)
def _format_second(second: int) -> str:
    return datetime.fromtimestamp(second, UTC).strftime("%Y-%m-%dT%H:%M:%S")


def format_time(at_ms: int) -> str:
    second, ms = divmod(at_ms, 1000)
    return f"{_format_second(second)}.{ms:03d}Z"


def format_hlc(timestamp: int) -> str:
    return format_time(timestamp >> 16)


def format_optional_hlc(timestamp: int) -> str | None:
    return format_hlc(timestamp) if timestamp else None


def format_optional_time(ms: int) -> str | None:
    return format_time(ms) if ms else None
