"""`/v1/schedules`: manages cron and interval schedules.

Invariant: the receiving peer validates the rule and the time zone before anything reaches the log.
"""

from bisect import bisect_right
from datetime import UTC, datetime, tzinfo
from operator import attrgetter
from typing import Final

import msgspec

from quorate.api import schedules as api
from quorate.api.parameters import NamespaceQuery
from quorate.api.schedules import (
    OccurrenceInfo,
    OccurrenceQuery,
    ScheduleInfo,
    ScheduleListInfo,
    ScheduleListQuery,
    ScheduleRequest,
    TriggerInfo,
    TriggerRequest,
)
from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.records.schedules import ScheduleRecord
from quorate.consensus.protocol.commands import (
    DeleteSchedule,
    PauseSchedule,
    ResumeSchedule,
    SetSchedule,
    TriggerSchedule,
)
from quorate.node.admission.decode import decode
from quorate.node.admission.defaults import list_overrides, require_config
from quorate.node.admission.errors import ProblemError, ignore_problem, invalid_field, not_found
from quorate.node.admission.tasks import build_task
from quorate.node.http.cross_shard.listing import merge_shards
from quorate.node.http.parameters import decode_address_cursor, encode_address_cursor
from quorate.node.http.request import HttpRequest, make_idempotent
from quorate.node.http.route import route
from quorate.node.http.serialization import (
    WireTime,
    copy_fields,
    format_hlc,
    format_optional_time,
    format_time,
    render_value,
)
from quorate.node.http.service import HttpService
from quorate.node.http.task_info import describe_blocking_run
from quorate.node.http.tasks.large_values import admit_task_blobs, read_large_body
from quorate.node.http.tasks.submit import submission_context
from quorate.node.http.tasks.validation import check_handlers, refresh_configs
from quorate.scheduling.cron import calendar
from quorate.scheduling.cron.calendar import DstAnomaly, ScheduleRule, next_ms, parse_rule
from quorate.scheduling.cron.schedule import MAX_CATCH_UP, ScheduleSpec, fits_window
from quorate.scheduling.model.task import NewTask, TaskId

PLACEHOLDER_DEADLINE: Final = datetime(2000, 1, 1, tzinfo=UTC)
"""A dummy deadline for validating a schedule's task template, because `at_deadline` requires a deadline.

The real deadline is computed each time the schedule creates a task.
"""


def render_schedule(schedule: ScheduleRecord, machine: StateMachine) -> ScheduleInfo:
    spec = schedule.spec
    schedules = machine.schedules
    blocked = machine.holds.find_blocked(schedule, lambda namespace: namespace == schedule.namespace)
    return copy_fields(
        ScheduleInfo,
        schedule,
        rule=spec.rule,
        zone=spec.zone,
        handler=spec.task.handler,
        args=render_value(spec.task.args),
        queue=spec.task.queue,
        jitter=spec.jitter_ms / 1000,
        overlap=spec.overlap,
        catch_up=spec.catch_up,
        catch_up_window=None if spec.window_ms is None else spec.window_ms / 1000,
        deadline_after=spec.deadline_after_ms / 1000,
        next=format_optional_time(0 if schedule.paused else schedule.next_ms),
        last=format_optional_time(schedule.last_ms),
        last_task=schedule.last_task or None,
        live=[str(task) for task in schedules.live(schedule)],
        waiting=len(schedule.waiting),
        problem=str(schedules.problem_of(schedule)) or (None if blocked is None else describe_blocking_run(blocked)),
        changed_at=format_hlc(schedule.set_stamp),
        occurrences=[],
    )


def _render_occurrence(rule: ScheduleRule, zone: tzinfo, at_ms: int) -> OccurrenceInfo:
    anomaly = calendar.dst_anomaly(rule, zone, at_ms)
    note = None if anomaly is DstAnomaly.NONE else anomaly.value
    local: WireTime = datetime.fromtimestamp(at_ms // 1000, zone).isoformat()
    return OccurrenceInfo(format_time(at_ms), local, note)


@route(api.LIST, merge_shards("schedules"))
async def list_schedules(service: HttpService, _request: HttpRequest, query: ScheduleListQuery) -> ScheduleListInfo:
    limit = query.limit
    after = decode_address_cursor(query.cursor)
    schedules = service.peer.machine.schedules
    found = schedules.in_namespace(query.namespace or "")
    found = found[bisect_right(found, after, key=attrgetter("namespace", "name")) :]
    page = [render_schedule(schedule, service.peer.machine) for schedule in found[:limit]]
    cursor = encode_address_cursor(page[-1].namespace, page[-1].name) if len(found) > len(page) else None
    return ScheduleListInfo(page, cursor)


@route(api.GET)
async def get_schedule(service: HttpService, request: HttpRequest, query: OccurrenceQuery) -> ScheduleInfo:
    info = _render_current(service, request, query.namespace)
    if query.n:
        schedule = _find(service, query.namespace, request.path_param)
        rule, zone = _parse_rule(service, schedule.spec)
        after_ms = schedule.next_ms - 1 if schedule.next_ms and not schedule.paused else service.peer.scheduling_ms()
        upcoming = calendar.first_occurrences(rule, zone, after_ms, query.n)
        info.occurrences = [_render_occurrence(rule, zone, at_ms) for at_ms in upcoming]
    return info


@route(api.PUT)
async def put_schedule(service: HttpService, request: HttpRequest, query: NamespaceQuery) -> ScheduleInfo:
    namespace = query.namespace
    name = request.path_param
    body = decode(await read_large_body(service, request, namespace), ScheduleRequest)
    rule, zone = _parse_rule(service, body)
    window_ms = None if body.catch_up_window is None else round(body.catch_up_window * 1000)
    if body.catch_up == "all" and not fits_window(rule, window_ms):
        raise invalid_field(
            "catch_up_window",
            f"the schedule could have to catch up more than {MAX_CATCH_UP:,} missed runs; shorten `catch_up_window`",
        )
    config = body.task.config
    if config is not None:
        await refresh_configs(service, (body.task,), request.timeout_s())
        require_config(body.task, service.peer.machine.configs, "task.config")
    template = _build_template(service, request, body, namespace)
    await check_handlers(service, request.caller, (body.task,), "task.", request.timeout_s())
    await admit_task_blobs(service, request, (template,), "task.")
    first_ms = next_ms(rule, zone, service.peer.scheduling_ms())
    if first_ms is None:
        raise invalid_field("rule", f"the schedule would never run: the rule {body.rule!r} has no future occurrence")
    spec = ScheduleSpec(
        " ".join(body.rule.split()),
        body.zone,
        template,
        round(body.jitter * 1000),
        body.overlap,
        body.catch_up,
        window_ms,
        round(body.deadline_after * 1000),
        config=config or "",
        overrides=list_overrides(body.task) if config else (),
    )
    is_new = service.peer.machine.schedules.get(namespace, name) is None
    await service.gateway.propose(
        SetSchedule(namespace, name, spec, first_ms, service.peer.scheduling_ms()), request.timeout_s()
    )
    request.status = 201 if is_new else 200
    return _render_current(service, request, namespace)


@route(api.DELETE)
async def delete_schedule(service: HttpService, request: HttpRequest, query: NamespaceQuery) -> None:
    """Delete a schedule. This also succeeds if it does not exist."""
    with ignore_problem("not_found"):
        await service.gateway.propose(DeleteSchedule(query.namespace, request.path_param), request.timeout_s())


@route(api.PAUSE)
async def pause_schedule(service: HttpService, request: HttpRequest, query: NamespaceQuery) -> ScheduleInfo:
    namespace = query.namespace
    name = request.path_param
    await service.gateway.propose(PauseSchedule(namespace, name), request.timeout_s())
    return _render_current(service, request, namespace)


@route(api.RESUME)
async def resume_schedule(service: HttpService, request: HttpRequest, query: NamespaceQuery) -> ScheduleInfo:
    """Resume a paused schedule. The runs that it missed while paused are skipped."""
    namespace = query.namespace
    name = request.path_param
    await service.gateway.read_index(request.timeout_s())
    schedule = _find(service, namespace, name)
    rule, zone = _parse_rule(service, schedule.spec)
    first_ms = next_ms(rule, zone, service.peer.scheduling_ms()) or 0
    command = ResumeSchedule(namespace, name, schedule.generation, first_ms, service.peer.scheduling_ms())
    await service.gateway.propose(command, request.timeout_s())
    return _render_current(service, request, namespace)


@route(api.TRIGGER)
async def trigger_schedule(
    service: HttpService, request: HttpRequest, query: NamespaceQuery, body: TriggerRequest
) -> TriggerInfo:
    """Run a schedule now. Repeating an idempotency key returns the same task."""
    namespace = query.namespace
    name = request.path_param
    trigger = TriggerSchedule(namespace, name, service.peer.new_id(), body.force)
    command = make_idempotent(request, trigger, f"/schedules/{namespace}/{name}")
    value = await service.gateway.propose(command, request.timeout_s())
    return TriggerInfo(value[0] or None)


def _build_template(service: HttpService, request: HttpRequest, body: ScheduleRequest, namespace: str) -> NewTask:
    task = body.task
    for field in api.FORBIDDEN_TEMPLATE_FIELDS:
        if getattr(task, field):
            fix = "use deadline_after" if field == "deadline" else "remove it"
            raise invalid_field(f"task.{field}", f"this field is not allowed in the task template of a schedule; {fix}")
    if isinstance(task.expires, datetime):
        raise invalid_field(
            "task.expires", "the task template of a schedule cannot expire at a fixed time; use seconds"
        )
    if task.partition is not None and task.partition.compensate is not None:
        raise invalid_field("task.partition.compensate", "the task template of a schedule cannot have a compensation")
    if task.namespace not in ("default", namespace):
        raise invalid_field(
            "task.namespace",
            f"the task template has the namespace {task.namespace!r}, but it must use the schedule's "
            f"namespace {namespace!r}",
        )
    deadline = PLACEHOLDER_DEADLINE if body.deadline_after else None
    task = msgspec.structs.replace(task, namespace=namespace, deadline=deadline, config=None)
    # The runs of a schedule do not belong to the trace of the request that created it.
    context = msgspec.structs.replace(submission_context(service, request), trace="", is_template=True)
    try:
        return build_task(task, TaskId(""), "", context, {})
    except ProblemError as problem:
        raise problem.with_field_prefix("task") from None


def _render_current(service: HttpService, request: HttpRequest, namespace: str) -> ScheduleInfo:
    schedule = _find(service, namespace, request.path_param)
    info = render_schedule(schedule, service.peer.machine)
    if not request.caller.allows("read", namespace) and schedule.spec.task.principal != request.principal:
        info.args = None
    return info


def _find(service: HttpService, namespace: str, name: str) -> ScheduleRecord:
    found = service.peer.machine.schedules.get(namespace, name)
    if found is None:
        raise not_found("name", f"schedule {name!r} not found in namespace {namespace!r}")
    return found


def _parse_rule(service: HttpService, source: ScheduleRequest | ScheduleSpec) -> tuple[ScheduleRule, tzinfo]:
    try:
        rule = parse_rule(source.rule)
    except ValueError as error:
        raise invalid_field("rule", str(error)) from None
    if (zone := service.peer.ports.zones(source.zone)) is None:
        raise invalid_field("zone", f"unknown time zone {source.zone!r}; expected an IANA name such as Europe/Berlin")
    return rule, zone
