"""`/v1/schedules`: recurring tasks.

Law: a rule and a zone are read here, by the peer that is asked, before anything reaches the log; what does not fit
together is refused with the field named.
"""

from datetime import UTC, datetime
from typing import Final, get_args

import msgspec
from aiohttp import web

from quorate.consensus.commands import Command, Done, DropSchedule, PauseSchedule, ResumeSchedule, SetSchedule, Trigger
from quorate.consensus.machine.schedule_records import Schedule
from quorate.node.http.call import Call
from quorate.node.http.configs import await_configurations
from quorate.node.http.configuring import found
from quorate.node.http.decode import decode
from quorate.node.http.handlers import check_handlers
from quorate.node.http.model import NothingAsked
from quorate.node.http.names import Word
from quorate.node.http.problems import Problem, bad, from_outcome
from quorate.node.http.reading import read_point
from quorate.node.http.schedule_model import ScheduleAsked, TriggerAsked
from quorate.node.http.schedule_told import SchedulesTold, TriggeredTold, occasions_told, schedule_told
from quorate.node.http.service import Service
from quorate.node.http.submission import task_of
from quorate.node.http.submitting import submitted_by
from quorate.node.http.told import encode
from quorate.scheduling.calendar import Rule, Zone, next_ms, parse_rule
from quorate.scheduling.configuration import Own
from quorate.scheduling.recurrence import MOST_CAUGHT_UP, Recurrence, fits_window
from quorate.scheduling.task import NewTask, TaskId

MAX_OCCASIONS: Final = 1_000
NOT_FOR_A_TEMPLATE: Final = ("key", "ref", "after", "not_before", "deadline", "compensate")
EACH_OCCASIONS_OWN: Final = datetime(2000, 1, 1, tzinfo=UTC)
"""Stands for the deadline that every occasion reckons for its task."""


async def list_schedules(service: Service, call: Call) -> web.StreamResponse:
    """Of one namespace, or of all."""
    asked = call.query("namespace", "consistency")
    namespace = _word(asked["namespace"], "namespace") if "namespace" in asked else ""
    call.permit(namespace or None)
    index, headers = await read_point(service, call, asked.get("consistency"))
    recurring = service.peer.machine.recurring
    told = [schedule_told(schedule, recurring) for schedule in recurring.of(namespace)]
    return service.answers.json(encode(SchedulesTold(told)), index=index, headers=headers)


async def get_schedule(service: Service, call: Call) -> web.StreamResponse:
    asked = call.query("namespace", "consistency")
    namespace, name = _address(call, asked)
    index, headers = await read_point(service, call, asked.get("consistency"))
    return _told(service, namespace, name, index, headers)


async def next_occasions(service: Service, call: Call) -> web.StreamResponse:
    asked = call.query("namespace", "n", "consistency")
    namespace, name = _address(call, asked)
    text = asked.get("n", "10")
    if not (text.isascii() and text.isdigit() and 1 <= int(text[:9]) <= MAX_OCCASIONS):
        raise bad("n", f"got {text[:32]!r}, expected a number from 1 to {MAX_OCCASIONS}")
    index, headers = await read_point(service, call, asked.get("consistency"))
    schedule = _find(service, namespace, name)
    rule, zone = _rule(schedule.asked.rule), _zone(service, schedule.asked.zone)
    after_ms = schedule.next_ms - 1 if schedule.next_ms and not schedule.paused else service.peer.wall_ms()
    told = occasions_told(schedule, rule, zone, after_ms, int(text))
    return service.answers.json(encode(told), index=index, headers=headers)


async def put_schedule(service: Service, call: Call) -> web.StreamResponse:
    """201 when it is new, 200 when it was there."""
    namespace, name = _address(call, call.query("namespace"))
    asked = decode(await call.json_body(), ScheduleAsked)
    rule, zone = _rule(asked.rule), _zone(service, asked.zone)
    window_ms = round(asked.catch_up_window * 1000)
    if asked.catch_up == "all" and not fits_window(rule, window_ms):
        raise bad("catch_up_window", f"it holds more than {MOST_CAUGHT_UP:,} occasions of this rule; shorten it")
    config = asked.task.config
    if config is not None:
        await await_configurations(service, (config,), call.timeout_s())
        found(config, service.peer.machine.configurations, "task.config")
    template = _template(service, call, asked, namespace)
    await check_handlers(service, (asked.task,), ("task.",), call.timeout_s())
    first_ms = next_ms(rule, zone, service.peer.wall_ms())
    if first_ms is None:
        raise bad("rule", f"{asked.rule!r} never comes again; expected one that does")
    recurrence = Recurrence(
        " ".join(asked.rule.split()),
        asked.zone,
        template,
        round(asked.jitter * 1000),
        asked.overlap,
        asked.catch_up,
        window_ms,
        round(asked.deadline_after * 1000),
        config or "",
        tuple([field for field in get_args(Own) if config and getattr(asked.task, field) is not None]),
    )
    is_new = service.peer.machine.recurring.get(namespace, name) is None
    index = await service.asking.call(SetSchedule(namespace, name, recurrence, first_ms), call.timeout_s())
    return _told(service, namespace, name, index, {}, status=201 if is_new else 200)


async def delete_schedule(service: Service, call: Call) -> web.StreamResponse:
    """Whether or not it was there: repeated, it is done again."""
    namespace, name = _address(call, call.query("namespace"))
    try:
        await service.asking.call(DropSchedule(namespace, name), call.timeout_s())
    except Problem as problem:
        if problem.kind != "not_found":
            raise
    return service.answers.json(b"", status=204, index=service.peer.machine.index)


async def pause_schedule(service: Service, call: Call) -> web.StreamResponse:
    namespace, name = _address(call, call.query("namespace"))
    decode(await call.optional_json_body(), NothingAsked)
    return await _change(service, call, PauseSchedule(namespace, name), namespace, name)


async def resume_schedule(service: Service, call: Call) -> web.StreamResponse:
    """From now on: the occasions of the pause are not caught up."""
    namespace, name = _address(call, call.query("namespace"))
    decode(await call.optional_json_body(), NothingAsked)
    await service.asking.read(call.timeout_s())
    schedule = _find(service, namespace, name)
    rule, zone = _rule(schedule.asked.rule), _zone(service, schedule.asked.zone)
    first_ms = next_ms(rule, zone, service.peer.wall_ms()) or 0
    command = ResumeSchedule(namespace, name, schedule.generation, first_ms)
    return await _change(service, call, command, namespace, name)


async def trigger_schedule(service: Service, call: Call) -> web.StreamResponse:
    """A task now. Under the same Idempotency-Key it is the same task."""
    namespace, name = _address(call, call.query("namespace"))
    key = call.idempotency_key()
    asked = decode(await call.optional_json_body(), TriggerAsked)
    command = Trigger(namespace, name, service.peer.new_id(), asked.force, key)
    outcome = await service.asking.outcome_of(command, call.timeout_s())
    if not isinstance(outcome, Done):
        raise from_outcome(outcome)
    told = TriggeredTold(outcome.value[0] or None)
    return service.answers.json(encode(told), status=201, index=service.peer.machine.index)


async def _change(service: Service, call: Call, command: Command, namespace: str, name: str) -> web.StreamResponse:
    index = await service.asking.call(command, call.timeout_s())
    return _told(service, namespace, name, index, {})


def _template(service: Service, call: Call, asked: ScheduleAsked, namespace: str) -> NewTask:
    task = asked.task
    for field in NOT_FOR_A_TEMPLATE:
        if getattr(task, field):
            fix = "use deadline_after" if field == "deadline" else "leave it out"
            raise bad(f"task.{field}", f"every occasion creates a task of its own, for which this cannot be; {fix}")
    if task.namespace not in ("default", namespace):
        raise bad("task.namespace", f"got {task.namespace!r}; its tasks belong to the schedule's, {namespace!r}")
    deadline = EACH_OCCASIONS_OWN if asked.deadline_after else None
    task = msgspec.structs.replace(task, namespace=namespace, deadline=deadline, config=None)
    try:
        return task_of(task, TaskId(""), "", submitted_by(service, call), {})
    except Problem as problem:
        raise problem.under("task") from None


def _told(
    service: Service, namespace: str, name: str, index: int, headers: dict[str, str], *, status: int = 200
) -> web.Response:
    told = schedule_told(_find(service, namespace, name), service.peer.machine.recurring)
    return service.answers.json(encode(told), status=status, index=index, headers=headers)


def _find(service: Service, namespace: str, name: str) -> Schedule:
    found = service.peer.machine.recurring.get(namespace, name)
    if found is None:
        raise Problem(404, "not_found", f"no schedule {name!r} in the namespace {namespace!r}", field="name")
    return found


def _address(call: Call, asked: dict[str, str]) -> tuple[str, str]:
    namespace, name = _word(asked.get("namespace", "default"), "namespace"), _word(call.argument, "name")
    call.permit(namespace)
    return namespace, name


def _word(text: str, field: str) -> str:
    try:
        return msgspec.convert(text, Word)
    except msgspec.ValidationError:
        expected = "1 to 63 letters, digits, `.`, `_` and `-`, beginning with a letter or digit"
        raise bad(field, f"got {text[:100]!r}, expected {expected}") from None


def _rule(text: str) -> Rule:
    try:
        return parse_rule(text)
    except ValueError as error:
        raise bad("rule", str(error)) from None


def _zone(service: Service, name: str) -> Zone:
    zone = service.peer.ports.zones(name)
    if zone is None:
        raise bad("zone", f"got {name!r}, which this peer does not know; expected an IANA name such as Europe/Berlin")
    return zone
