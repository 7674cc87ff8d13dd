"""Reads of one task: the task, whether it exists, its timeline, and why it is where it is.

Law: linearizable unless the caller says `consistency=stale`, and then the answer states its age. One read point per
request.
"""

from aiohttp import web

from quorate.node.admission.errors import invalid_field, no_such_task
from quorate.node.http.request import HttpRequest, parse_seconds
from quorate.node.http.response import NDJSON, Headers
from quorate.node.http.service import CONSISTENCIES, STALE, HttpService
from quorate.node.http.tasks.explain import explain_task
from quorate.node.http.tasks.task_info import encode, has_ended, render_timeline
from quorate.node.wire.model import MAX_WAIT_S
from quorate.scheduling.model.task import Task
from quorate.scheduling.model.ulid import is_task_id


async def prepare_read(service: HttpService, call: HttpRequest, consistency: str | None) -> tuple[int, Headers]:
    """(log index the answer reflects, headers that say so). Raises Problem without a quorum."""
    if consistency is not None and consistency not in CONSISTENCIES:
        raise invalid_field("consistency", f"got {consistency[:40]!r}, expected one of {', '.join(CONSISTENCIES)}")
    if consistency == STALE:
        call.timeout_s()
        status = service.peer.status()
        return status.applied_index, {"Quorate-Stale-Seconds": f"{status.stale_s:.3f}"}
    return await service.gateway.read_index(call.timeout_s()), {}


def check_task_id(call: HttpRequest) -> None:
    if not is_task_id(call.path_param):
        raise no_such_task(call.path_param)


def _find_authorized(service: HttpService, call: HttpRequest) -> Task:
    """Raises Problem: there is none (404), or its namespace is none of the principal's (403)."""
    task = service.require_task(call.task_id)
    call.authorize(task.namespace)
    return task


async def get_task(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("wait", "consistency")
    wait_s = parse_seconds(asked["wait"], "wait", 0.0, MAX_WAIT_S) if "wait" in asked else call.preferred_wait_s()
    check_task_id(call)
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    task = _find_authorized(service, call)
    if wait_s and not has_ended(task):
        await service.waiters.wait_for_tasks([task.id], call.clamp_wait_s(wait_s))
        task = service.require_task(call.task_id)
        index = service.peer.machine.index
    return service.task_response(task, call, index, headers=headers)


async def head_task(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("consistency")
    check_task_id(call)
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    _find_authorized(service, call)
    return service.responses.json(b"", index=index, headers=headers)


async def get_timeline(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("consistency")
    check_task_id(call)
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    told = render_timeline(_find_authorized(service, call))
    if NDJSON in call.raw.headers.get("Accept", ""):
        lines = b"".join([encode(event) + b"\n" for event in told.events])
        return service.responses.build(lines, NDJSON, index=index, headers=headers)
    return service.responses.json(encode(told), index=index, headers=headers)


async def get_why(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("consistency")
    check_task_id(call)
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    told = explain_task(_find_authorized(service, call), service.peer.machine)
    return service.responses.json(encode(told), index=index, headers=headers)
