"""What is told of failing: the phase of a task, both outcomes, and the recovery plans.

What is told back: tasks, timelines and reasons as JSON.

Law: a record is rendered from one look at it and never kept. `args` and `result` are JSON already and are passed
through as they are.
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
    """What was decided when an attempt had failed. `failure`: its type; `impact`: live tasks that wait for this one;
    `delay`: seconds before the next attempt; `recovery`: seconds until the task may have succeeded, 0 if that is not
    expected; `outcome`: null while it is open, then `succeeded`, `failed again` or `ended`."""

    failure: str
    action: str
    strategy: str
    attempt: int
    impact: int
    delay: float
    recovery: float
    outcome: str | None


class _FailureHandlerFields(msgspec.Struct, frozen=True):
    """Of a task that has a failure handler."""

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
    work = task.options.on_failure if task.options is not None else None
    if work is None:
        return None
    course = task.runtime
    handled = course.handled if course is not None else None
    return _FailureHandlerFields(
        phase="failure" if course is not None and course.failing else "main",
        on_failure=HandlerCallInfo(work.handler, msgspec.Raw(work.args)),
        failure_result=NULL if handled is None else msgspec.Raw(handled),
        failure_error=render_error(course.handling_error) if course is not None else None,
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
    """A task. Times are RFC 3339, null for what has not happened. `timeout` in seconds, 0 for none."""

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
    """Of a task with a failure handler: `main`, or `failure` once it has failed."""
    on_failure: HandlerCallInfo | UnsetType = UNSET
    failure_result: msgspec.Raw | UnsetType = UNSET
    failure_error: ErrorInfo | UnsetType | None = UNSET
    recovery: Sequence[RecoveryPlanInfo] | UnsetType = UNSET
    """What was planned at its last failures, oldest first."""
    requires: Mapping[str, int | float] | UnsetType = UNSET
    where: Mapping[str, Any] | UnsetType = UNSET
    prefer: Mapping[str, Any] | UnsetType = UNSET
    strategy: str | UnsetType = UNSET
    at_deadline: str | UnsetType = UNSET
    total_timeout: float | UnsetType = UNSET
    schedule: str | UnsetType = UNSET
    """The recurring task it is of, as `namespace/name`; without `occasion` it was triggered."""
    occasion: str | UnsetType | None = UNSET
    throttle: Mapping[str, Any] | UnsetType = UNSET
    group: str | UnsetType = UNSET
    """The id of the group it belongs to."""
    stage: str | UnsetType = UNSET
    """What it is in that group."""
    compensate: HandlerCallInfo | UnsetType = UNSET
    on_partition: str | UnsetType = UNSET
    island: str | UnsetType = UNSET
    on_conflict: str | UnsetType = UNSET
    merge: str | UnsetType = UNSET
    config: str | UnsetType = UNSET
    """The configuration that was applied, as `name@version`."""
    version: str | UnsetType = UNSET
    """Of its handler, that a rollout gave its last attempt."""


class TaskListInfo(msgspec.Struct):
    """Newest first. `cursor`: ask with it for what comes next; null at the end."""

    tasks: list[TaskInfo]
    cursor: str | None


class TimelineEventInfo(msgspec.Struct, omit_defaults=True):
    """`data`: of an `event`, whose name is the `detail`. `meaning`: of the kind, in words."""

    kind: str
    at: str
    attempt: int
    peer: str | None
    detail: str
    data: msgspec.Raw | None = None
    meaning: str = ""


class TimelineInfo(msgspec.Struct):
    """Oldest first. `dropped`: older ones that are no longer kept."""

    id: str
    events: list[TimelineEventInfo]
    dropped: int


def render_task(task: Task, machine: MachineView) -> TaskInfo:
    told = TaskInfo(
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
        _add_options(told, task.options)
        if task.options.schedule:
            told.schedule, told.occasion = task.options.schedule, format_optional_time(task.options.occasion_ms)
        if task.options.island is not None:
            _add_island_options(told, task.options.island)
        _add_failure_handler(told, task)
    if task.runtime is not None and task.runtime.plans:
        told.recovery = render_recovery(task)
    if task.runtime is not None and task.runtime.version:
        told.version = task.runtime.version
    return told


def _add_failure_handler(told: TaskInfo, task: Task) -> None:
    handling = _failure_handler_fields(task)
    if handling is not None:
        told.phase, told.on_failure = handling.phase, handling.on_failure
        told.failure_result, told.failure_error = handling.failure_result, handling.failure_error


def _add_options(told: TaskInfo, terms: TaskOptions) -> None:
    """What was asked beyond the plain; what was not is left out."""
    if terms.requires:
        told.requires = {name: to_units(amount) for name, amount in terms.requires.items()}
    if terms.where:
        told.where = dump_constraints(terms.where)
    if terms.prefer:
        told.prefer = dump_constraints(terms.prefer)
    if terms.strategy:
        told.strategy = terms.strategy
    if terms.at_deadline != "nothing":
        told.at_deadline = terms.at_deadline
    if terms.total_timeout_ms:
        told.total_timeout = terms.total_timeout_ms / 1000
    if terms.throttle is not None:
        told.throttle = render_throttle(terms.throttle)
    if terms.group:
        told.group, told.stage = terms.group, terms.stage
    if terms.compensate is not None:
        told.compensate = HandlerCallInfo(terms.compensate.handler, msgspec.Raw(terms.compensate.args))
    if terms.config:
        told.config = terms.config


def _add_island_options(told: TaskInfo, island: IslandOptions) -> None:
    told.on_partition, told.island = island.on_partition, "run" if island.run else "wait"
    told.on_conflict = island.on_conflict
    if island.merge:
        told.merge = island.merge
    if island.undo is not None:
        told.compensate = HandlerCallInfo(island.undo.handler, msgspec.Raw(island.undo.args))


def read_timeline(task: Task) -> list[TimelineEvent]:
    """The kept moments, oldest first."""
    return _decode_timeline(task.timeline, min(task.event_count, MAX_TIMELINE_EVENTS)) if task.event_count else []


MAX_TIMELINE_EVENTS: Final = 64
"""As `Task.timeline` says."""
_timeline_decoder: Final = msgspec.msgpack.Decoder(list[TimelineEvent])


def _decode_timeline(data: bytes, count: int) -> list[TimelineEvent]:
    """The moments stand one after the other; behind the header of a msgpack array (array 16) they are one value."""
    return _timeline_decoder.decode(b"\xdc" + count.to_bytes(2) + data)


def split_custom_event(kind: str, detail: str) -> tuple[str, msgspec.Raw | None]:
    """(detail, data): of an event of the user's own its name and its JSON."""
    if kind != "event":
        return detail, None
    name, _, data = detail.partition(" ")
    return name, msgspec.Raw(data.encode()) if data else None


def render_timeline(task: Task) -> TimelineInfo:
    moments = read_timeline(task)
    events = [
        TimelineEventInfo(
            m.kind,
            format_hlc(m.stamp),
            m.attempt,
            m.peer or None,
            *split_custom_event(m.kind, m.detail),
            EVENT_DESCRIPTIONS.get(m.kind, ""),
        )
        for m in moments
    ]
    return TimelineInfo(task.id, events, task.event_count - len(moments))


def current_reason(task: Task, machine: MachineView) -> str | None:
    if task.reason:
        return task.reason
    if task.state is State.READY:
        return machine.blocking_reason(task) or None
    return None


def has_ended(task: Task) -> bool:
    return task.state in TERMINAL_STATES


# --- times ----------------------------------------------------------------------------------------


@lru_cache(maxsize=4096)
def _format_second(second: int) -> str:
    return datetime.fromtimestamp(second, UTC).strftime("%Y-%m-%dT%H:%M:%S")


def format_time(at_ms: int) -> str:
    second, ms = divmod(at_ms, 1000)
    return f"{_format_second(second)}.{ms:03d}Z"


def format_hlc(stamp: int) -> str:
    """Of a hybrid logical clock stamp."""
    return format_time(stamp >> 16)


def format_optional_hlc(stamp: int) -> str | None:
    return format_hlc(stamp) if stamp else None


def format_optional_time(ms: int) -> str | None:
    return format_time(ms) if ms else None
