"""Recurring tasks as JSON.

`/v1/schedules`: recurring tasks.

Law: a rule and a zone are read here, by the peer that is asked, before anything reaches the log; what does not fit
together is refused with the field named.
"""

from datetime import UTC, datetime, timedelta, timezone
from typing import Final, get_args

import msgspec
from aiohttp import web

from quorate.consensus.fsm.queries.schedules import ScheduleQueries
from quorate.consensus.fsm.records.schedules import ScheduleRecord
from quorate.consensus.protocol.commands import (
    Command,
    DeleteSchedule,
    Done,
    PauseSchedule,
    ResumeSchedule,
    SetSchedule,
    TriggerSchedule,
)
from quorate.node.admission.decode import decode
from quorate.node.admission.defaults import require_config
from quorate.node.admission.errors import ProblemError, invalid_field, problem_from_outcome
from quorate.node.admission.tasks import build_task
from quorate.node.http.request import HttpRequest
from quorate.node.http.resources.configs import refresh_configs
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.get import prepare_read
from quorate.node.http.tasks.submit import submission_context
from quorate.node.http.tasks.task_info import encode, format_hlc
from quorate.node.http.tasks.validation import check_handlers
from quorate.node.wire.model import EmptyRequest
from quorate.node.wire.names import Identifier
from quorate.node.wire.schedule_model import ScheduleRequest, TriggerRequest
from quorate.scheduling.cron import calendar
from quorate.scheduling.cron.calendar import DstAnomaly, ScheduleRule, Zone, next_ms, parse_rule
from quorate.scheduling.cron.schedule import MAX_CATCH_UP, ScheduleSpec, fits_window
from quorate.scheduling.model import hlc
from quorate.scheduling.model.configs import ConfigOverride
from quorate.scheduling.model.task import NewTask, TaskId


class ScheduleInfo(msgspec.Struct):
    """`next`: null while paused or when nothing follows (`problem` says why). `live`: ids of its live tasks; `waiting`:
    occasions that wait for one of them to end. Counters since it was first set."""

    namespace: str
    name: str
    rule: str
    zone: str
    handler: str
    args: msgspec.Raw
    queue: str
    jitter: float
    overlap: str
    catch_up: str
    catch_up_window: float
    deadline_after: float
    paused: bool
    next: str | None
    last: str | None
    last_task: str | None
    live: list[str]
    waiting: int
    fired: int
    skipped: int
    missed: int
    triggered: int
    problem: str | None
    changed_at: str


class ScheduleListInfo(msgspec.Struct):
    schedules: list[ScheduleInfo]


class OccurrenceInfo(msgspec.Struct):
    """`note`: what a change of the clocks has to do with it, if anything."""

    at: str
    local: str
    note: str | None


class OccurrenceListInfo(msgspec.Struct):
    namespace: str
    name: str
    zone: str
    occasions: list[OccurrenceInfo]


class TriggerInfo(msgspec.Struct):
    """`task`: null when it waits for an earlier one to end."""

    task: str | None


def render_schedule(schedule: ScheduleRecord, recurring: ScheduleQueries) -> ScheduleInfo:
    asked = schedule.spec
    return ScheduleInfo(
        schedule.namespace,
        schedule.name,
        asked.rule,
        asked.zone,
        asked.task.handler,
        msgspec.Raw(asked.task.args),
        asked.task.queue,
        asked.jitter_ms / 1000,
        asked.overlap,
        asked.catch_up,
        asked.window_ms / 1000,
        asked.deadline_after_ms / 1000,
        schedule.paused,
        _format_optional_time(0 if schedule.paused else schedule.next_ms),
        _format_optional_time(schedule.last_ms),
        schedule.last_task or None,
        [str(task) for task in recurring.live(schedule)],
        len(schedule.waiting),
        schedule.fired,
        schedule.skipped,
        schedule.missed,
        schedule.triggered,
        recurring.problem_of(schedule) or None,
        format_hlc(schedule.set_stamp),
    )


def render_occurrences(
    schedule: ScheduleRecord, rule: ScheduleRule, zone: Zone, after_ms: int, count: int
) -> OccurrenceListInfo:
    told = []
    for at_ms in calendar.first_occurrences(rule, zone, after_ms, count):
        note = calendar.dst_anomaly(rule, zone, at_ms)
        told.append(
            OccurrenceInfo(
                hlc.format_rfc3339(at_ms),
                _format_local_time(at_ms, zone),
                note.value if note is not DstAnomaly.NONE else None,
            )
        )
    return OccurrenceListInfo(schedule.namespace, schedule.name, schedule.spec.zone, told)


def _format_optional_time(at_ms: int) -> str | None:
    return hlc.format_rfc3339(at_ms) if at_ms else None


def _format_local_time(at_ms: int, zone: Zone) -> str:
    offset = timezone(timedelta(seconds=zone(at_ms // 1000)))
    return (datetime.fromtimestamp(at_ms // 1000, UTC)).astimezone(offset).isoformat()


MAX_OCCURRENCES: Final = 1_000
FORBIDDEN_TEMPLATE_FIELDS: Final = ("key", "ref", "after", "not_before", "deadline", "compensate")
PLACEHOLDER_DEADLINE: Final = datetime(2000, 1, 1, tzinfo=UTC)
"""Stands for the deadline that every occasion reckons for its task."""


async def list_schedules(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    """Of one namespace, or of all."""
    asked = call.query("namespace", "consistency")
    namespace = _parse_identifier(asked["namespace"], "namespace") if "namespace" in asked else ""
    call.authorize(namespace or None)
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    recurring = service.peer.machine.schedules
    told = [render_schedule(schedule, recurring) for schedule in recurring.in_namespace(namespace)]
    return service.responses.json(encode(ScheduleListInfo(told)), index=index, headers=headers)


async def get_schedule(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("namespace", "consistency")
    namespace, name = _parse_address(call, asked)
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    return _respond(service, namespace, name, index, headers)


async def list_occurrences(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("namespace", "n", "consistency")
    namespace, name = _parse_address(call, asked)
    text = asked.get("n", "10")
    if not (text.isascii() and text.isdigit() and 1 <= int(text[:9]) <= MAX_OCCURRENCES):
        raise invalid_field("n", f"got {text[:32]!r}, expected a number from 1 to {MAX_OCCURRENCES}")
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    schedule = _find(service, namespace, name)
    rule, zone = _parse_rule(schedule.spec.rule), _load_zone(service, schedule.spec.zone)
    after_ms = schedule.next_ms - 1 if schedule.next_ms and not schedule.paused else service.peer.wall_ms()
    told = render_occurrences(schedule, rule, zone, after_ms, int(text))
    return service.responses.json(encode(told), index=index, headers=headers)


async def put_schedule(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    """201 when it is new, 200 when it was there."""
    namespace, name = _parse_address(call, call.query("namespace"))
    asked = decode(await call.json_body(), ScheduleRequest)
    rule, zone = _parse_rule(asked.rule), _load_zone(service, asked.zone)
    window_ms = round(asked.catch_up_window * 1000)
    if asked.catch_up == "all" and not fits_window(rule, window_ms):
        raise invalid_field(
            "catch_up_window", f"it holds more than {MAX_CATCH_UP:,} occasions of this rule; shorten it"
        )
    config = asked.task.config
    if config is not None:
        await refresh_configs(service, (config,), call.timeout_s())
        require_config(config, service.peer.machine.configs, "task.config")
    template = _build_template(service, call, asked, namespace)
    await check_handlers(service, (asked.task,), ("task.",), call.timeout_s())
    first_ms = next_ms(rule, zone, service.peer.wall_ms())
    if first_ms is None:
        raise invalid_field("rule", f"{asked.rule!r} never comes again; expected one that does")
    recurrence = ScheduleSpec(
        " ".join(asked.rule.split()),
        asked.zone,
        template,
        round(asked.jitter * 1000),
        asked.overlap,
        asked.catch_up,
        window_ms,
        round(asked.deadline_after * 1000),
        config or "",
        tuple([field for field in get_args(ConfigOverride) if config and getattr(asked.task, field) is not None]),
    )
    is_new = service.peer.machine.schedules.get(namespace, name) is None
    index = await service.gateway.propose(SetSchedule(namespace, name, recurrence, first_ms), call.timeout_s())
    return _respond(service, namespace, name, index, {}, status=201 if is_new else 200)


async def delete_schedule(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    """Whether or not it was there: repeated, it is done again."""
    namespace, name = _parse_address(call, call.query("namespace"))
    try:
        await service.gateway.propose(DeleteSchedule(namespace, name), call.timeout_s())
    except ProblemError as problem:
        if problem.kind != "not_found":
            raise
    return service.responses.json(b"", status=204, index=service.peer.machine.index)


async def pause_schedule(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    namespace, name = _parse_address(call, call.query("namespace"))
    decode(await call.optional_json_body(), EmptyRequest)
    return await _apply_and_respond(service, call, PauseSchedule(namespace, name), namespace, name)


async def resume_schedule(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    """From now on: the occasions of the pause are not caught up."""
    namespace, name = _parse_address(call, call.query("namespace"))
    decode(await call.optional_json_body(), EmptyRequest)
    await service.gateway.read_index(call.timeout_s())
    schedule = _find(service, namespace, name)
    rule, zone = _parse_rule(schedule.spec.rule), _load_zone(service, schedule.spec.zone)
    first_ms = next_ms(rule, zone, service.peer.wall_ms()) or 0
    command = ResumeSchedule(namespace, name, schedule.generation, first_ms)
    return await _apply_and_respond(service, call, command, namespace, name)


async def trigger_schedule(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    """A task now. Under the same Idempotency-Key it is the same task."""
    namespace, name = _parse_address(call, call.query("namespace"))
    key = call.idempotency_key()
    asked = decode(await call.optional_json_body(), TriggerRequest)
    command = TriggerSchedule(namespace, name, service.peer.new_id(), asked.force, key)
    outcome = await service.gateway.try_propose(command, call.timeout_s())
    if not isinstance(outcome, Done):
        raise problem_from_outcome(outcome)
    told = TriggerInfo(outcome.value[0] or None)
    return service.responses.json(encode(told), status=201, index=service.peer.machine.index)


async def _apply_and_respond(
    service: HttpService, call: HttpRequest, command: Command, namespace: str, name: str
) -> web.StreamResponse:
    index = await service.gateway.propose(command, call.timeout_s())
    return _respond(service, namespace, name, index, {})


def _build_template(service: HttpService, call: HttpRequest, asked: ScheduleRequest, namespace: str) -> NewTask:
    task = asked.task
    for field in FORBIDDEN_TEMPLATE_FIELDS:
        if getattr(task, field):
            fix = "use deadline_after" if field == "deadline" else "leave it out"
            raise invalid_field(
                f"task.{field}", f"every occasion creates a task of its own, for which this cannot be; {fix}"
            )
    if task.namespace not in ("default", namespace):
        raise invalid_field(
            "task.namespace", f"got {task.namespace!r}; its tasks belong to the schedule's, {namespace!r}"
        )
    deadline = PLACEHOLDER_DEADLINE if asked.deadline_after else None
    task = msgspec.structs.replace(task, namespace=namespace, deadline=deadline, config=None)
    try:
        return build_task(task, TaskId(""), "", submission_context(service, call), {})
    except ProblemError as problem:
        raise problem.with_field_prefix("task") from None


def _respond(
    service: HttpService, namespace: str, name: str, index: int, headers: dict[str, str], *, status: int = 200
) -> web.Response:
    told = render_schedule(_find(service, namespace, name), service.peer.machine.schedules)
    return service.responses.json(encode(told), status=status, index=index, headers=headers)


def _find(service: HttpService, namespace: str, name: str) -> ScheduleRecord:
    found = service.peer.machine.schedules.get(namespace, name)
    if found is None:
        raise ProblemError(404, "not_found", f"no schedule {name!r} in the namespace {namespace!r}", field="name")
    return found


def _parse_address(call: HttpRequest, asked: dict[str, str]) -> tuple[str, str]:
    namespace, name = (
        _parse_identifier(asked.get("namespace", "default"), "namespace"),
        _parse_identifier(call.path_param, "name"),
    )
    call.authorize(namespace)
    return namespace, name


def _parse_identifier(text: str, field: str) -> str:
    try:
        return msgspec.convert(text, Identifier)
    except msgspec.ValidationError:
        expected = "1 to 63 letters, digits, `.`, `_` and `-`, beginning with a letter or digit"
        raise invalid_field(field, f"got {text[:100]!r}, expected {expected}") from None


def _parse_rule(text: str) -> ScheduleRule:
    try:
        return parse_rule(text)
    except ValueError as error:
        raise invalid_field("rule", str(error)) from None


def _load_zone(service: HttpService, name: str) -> Zone:
    zone = service.peer.ports.zones(name)
    if zone is None:
        raise invalid_field(
            "zone", f"got {name!r}, which this peer does not know; expected an IANA name such as Europe/Berlin"
        )
    return zone
