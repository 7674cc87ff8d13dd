"""Handlers that read one task: its state, its existence, its timeline and its explanation."""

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


async def prepare_read(service: HttpService, request: HttpRequest, consistency: str | None) -> tuple[int, Headers]:
    """Wait until the local replica can serve the request, and return its log index and response headers.

    Reads are linearizable by default and fail with 503 without quorum. With `consistency=stale` this returns
    immediately, and the headers report the age of the state. Call it once per request.
    """
    if consistency is not None and consistency not in CONSISTENCIES:
        raise invalid_field("consistency", f"got {consistency[:40]!r}, expected one of {', '.join(CONSISTENCIES)}")
    if consistency == STALE:
        request.timeout_s()
        status = service.peer.status()
        return status.applied_index, {"Quorate-Stale-Seconds": f"{status.stale_s:.3f}"}
    return await service.gateway.read_index(request.timeout_s()), {}


def check_task_id(request: HttpRequest) -> None:
    if not is_task_id(request.path_param):
        raise no_such_task(request.path_param)


def _find_authorized(service: HttpService, request: HttpRequest) -> Task:
    task = service.require_task(request.task_id)
    request.authorize(task.namespace)
    return task


async def get_task(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    query = request.query("wait", "consistency")
    wait_s = parse_seconds(query["wait"], "wait", 0.0, MAX_WAIT_S) if "wait" in query else request.preferred_wait_s()
    check_task_id(request)
    index, headers = await prepare_read(service, request, query.get("consistency"))
    task = _find_authorized(service, request)
    if wait_s and not has_ended(task):
        await service.waiters.wait_for_tasks([task.id], request.clamp_wait_s(wait_s))
        task = service.require_task(request.task_id)
        index = service.peer.machine.index
    return service.task_response(task, request, index, headers=headers)


async def head_task(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    query = request.query("consistency")
    check_task_id(request)
    index, headers = await prepare_read(service, request, query.get("consistency"))
    _find_authorized(service, request)
    return service.responses.json(b"", index=index, headers=headers)


async def get_timeline(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    query = request.query("consistency")
    check_task_id(request)
    index, headers = await prepare_read(service, request, query.get("consistency"))
    info = render_timeline(_find_authorized(service, request))
    if NDJSON in request.raw.headers.get("Accept", ""):
        lines = b"".join([encode(event) + b"\n" for event in info.events])
        return service.responses.build(lines, NDJSON, index=index, headers=headers)
    return service.responses.json(encode(info), index=index, headers=headers)


async def get_why(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    query = request.query("consistency")
    check_task_id(request)
    index, headers = await prepare_read(service, request, query.get("consistency"))
    info = explain_task(_find_authorized(service, request), service.peer.machine)
    return service.responses.json(encode(info), index=index, headers=headers)
