"""HTTP handlers that cancel a task, retry it, or let a held task start. Each responds with the task's new state."""

from aiohttp import web

from quorate.api import tasks as api
from quorate.api.tasks import ReadyRequest, TaskCancelRequest
from quorate.api.types import EmptyRequest
from quorate.consensus.protocol.commands import Cancel, Command, MakeReady
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import ProblemError
from quorate.node.admission.tasks import to_epoch_ms
from quorate.node.http.request import HttpRequest, make_idempotent, scoped_idempotency_key
from quorate.node.http.route import route
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.get import check_task_id
from quorate.scheduling.model.task import State


async def authorize_task(service: HttpService, request: HttpRequest) -> None:
    """Check that the caller may access the task's namespace, unless the caller has access to every namespace."""
    if request.caller.is_namespace_scoped:
        await service.gateway.read_index(request.timeout_s())
        service.require_task(request)


async def propose_change(service: HttpService, request: HttpRequest, command: Command, key_scope: str = "") -> int:
    """Commit a command for the unfinished task in the request's path, and return its log index."""
    await authorize_task(service, request)
    try:
        return await service.gateway.propose(make_idempotent(request, command, key_scope), request.timeout_s())
    except ProblemError as rejection:
        raise _refine_not_found(service, request, rejection) from rejection


@route(api.READY)
async def make_ready(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    check_task_id(request)
    body = decode(await request.optional_json_body(), ReadyRequest)
    not_before_ms = to_epoch_ms(body.not_before, "not_before") if body.not_before else None
    index = await propose_change(service, request, MakeReady(request.task_id, not_before_ms, skip=body.skip))
    return service.task_response(service.require_task(request), request, index)


@route(api.CANCEL)
async def cancel(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    check_task_id(request)
    body = decode(await request.optional_json_body(), TaskCancelRequest)
    await authorize_task(service, request)
    command = Cancel(request.task_id, body.reason, body.if_unstarted, force=body.force)
    try:
        index = await service.gateway.propose(make_idempotent(request, command), request.timeout_s())
    except ProblemError as rejection:
        problem = _refine_not_found(service, request, rejection)
        if problem is rejection or service.require_task(request).state is not State.CANCELLED:
            raise problem from rejection
        index = service.peer.machine.index  # Already cancelled, so repeat the first response.
    await service.wait_for_stacks([request.task_id])
    return service.task_response(service.require_task(request), request, index)


@route(api.RETRY)
async def retry(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    check_task_id(request)
    decode(await request.optional_json_body(), EmptyRequest)
    await authorize_task(service, request)
    index = await service.gateway.retry(request.task_id, request.timeout_s(), scoped_idempotency_key(request))
    return service.task_response(service.require_task(request), request, index)


def _refine_not_found(service: HttpService, request: HttpRequest, rejection: ProblemError) -> ProblemError:
    """Turn a 404 into a 409 if the task has already finished and now exists only in the task history."""
    task = service.peer.find(request.task_id) if rejection.kind == "not_found" else None
    if task is None:
        return rejection
    return ProblemError(
        409, "already_ended", f"task {task.id} cannot be changed because it has ended; its state is {task.state}"
    )
