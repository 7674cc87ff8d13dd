"""HTTP handlers that report whether a task exists, its state, its past events and why it is in that state."""

from typing import Final

from aiohttp import web

from quorate.api import explain as explain_api
from quorate.api import tasks as api
from quorate.api.endpoint import NDJSON
from quorate.api.types import MAX_WAIT_S
from quorate.node.admission.errors import no_such_task
from quorate.node.http.consistency import CONSISTENCIES, check_consistency, prepare_read
from quorate.node.http.request import HttpRequest, parse_seconds
from quorate.node.http.route import route
from quorate.node.http.serialization import encode
from quorate.node.http.service import HttpService
from quorate.node.http.task_info import has_ended, render_timeline
from quorate.node.http.tasks.explain import explain_task
from quorate.scheduling.model.task import State, Task
from quorate.scheduling.model.ulid import is_task_id

FINAL: Final = "final"
LOCAL_WAIT_S: Final = 1.0
"""How long a read with `consistency=final` waits for the task before it checks that this peer still has a quorum."""


def check_task_id(request: HttpRequest) -> None:
    if not is_task_id(request.path_param):
        raise no_such_task(request.path_param)


@route(api.GET)
async def get_task(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    query = request.query
    wait_s = parse_seconds(query["wait"], "wait", 0.0, MAX_WAIT_S) if "wait" in query else request.preferred_wait_s()
    check_task_id(request)
    consistency = query.get("consistency")
    check_consistency(consistency, (*CONSISTENCIES, FINAL))
    if consistency == FINAL:
        started = service.peer.now()
        if task := await _find_succeeded(service, request, min(wait_s, LOCAL_WAIT_S)):
            return service.task_response(task, request, service.peer.machine.index)
        consistency, wait_s = None, max(0.0, wait_s - (service.peer.now() - started))
    index, headers = await prepare_read(service, request, consistency)
    task = service.require_task(request)
    if wait_s and not has_ended(task):
        service.waiters.require_capacity(1)
        await service.waiters.wait_for_tasks([task.id], request.clamp_wait_s(wait_s))
        task = service.require_task(request)
        index = service.peer.machine.index
    if wait_s and task.id in service.peer.machine.stopping:
        await service.wait_for_stacks([task.id])
        task, index = service.require_task(request), service.peer.machine.index
    return service.task_response(task, request, index, headers=headers)


async def _find_succeeded(service: HttpService, request: HttpRequest, wait_s: float) -> Task | None:
    """Return the task from the local replica if it succeeds within `wait_s`, or None if the leader must be asked.

    A committed success is final, so it needs no confirmation from the leader. The exceptions are a purge and the
    resolution of a conflict, which is why the replica must be following a leader.
    """
    request.timeout_s()  # Reject an invalid timeout, as a linearizable read does.
    peer = service.peer
    task = peer.find(request.task_id) if peer.replica.is_current() else None
    if task is None or not request.caller.allows("read", task.namespace):
        return None
    if wait_s and not has_ended(task):
        service.waiters.require_capacity(1)
        await service.waiters.wait_for_tasks([task.id], request.clamp_wait_s(wait_s))
        task = peer.find(task.id)
    if task is None or task.state is not State.SUCCEEDED:
        return None
    return task if task.options is None or task.options.partition is None else None


@route(api.EXISTS)
async def head_task(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    check_task_id(request)
    index, headers = await prepare_read(service, request, request.query.get("consistency"))
    service.require_task(request)
    return service.responses.json(b"", index=index, headers=headers)


@route(api.TIMELINE)
async def get_timeline(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    check_task_id(request)
    index, headers = await prepare_read(service, request, request.query.get("consistency"))
    info = render_timeline(service.require_task(request))
    if NDJSON in request.raw.headers.get("Accept", ""):
        lines = b"".join([encode(event) + b"\n" for event in info.events])
        return service.responses.build(lines, NDJSON, index=index, headers=headers)
    return service.responses.json(encode(info), index=index, headers=headers)


@route(explain_api.WHY)
async def get_why(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    check_task_id(request)
    index, headers = await prepare_read(service, request, request.query.get("consistency"))
    now = service.peer.replica.cluster_time.now()
    info = explain_task(service.require_task(request), service.peer.machine, now, request.caller)
    return service.responses.json(encode(info), index=index, headers=headers)
