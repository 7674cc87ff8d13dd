"""What can be done to a task: let it go, cancel it, try it again. Each answers with the task as it then stands."""

from aiohttp import web

from quorate.consensus.protocol.commands import Cancel, MakeReady
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import ProblemError
from quorate.node.admission.tasks import to_epoch_ms
from quorate.node.http.request import HttpRequest, make_idempotent, scoped_idempotency_key
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.get import check_task_id
from quorate.node.wire.model import CancelRequest, EmptyRequest, ReadyRequest
from quorate.scheduling.model.task import State


async def authorize_task(service: HttpService, call: HttpRequest) -> None:
    """Raises Problem if the task is of a namespace the principal may not act in. Others cost no look."""
    if call.permissions.is_namespace_scoped:
        await service.gateway.read_index(call.timeout_s())
        call.authorize(service.require_task(call.task_id).namespace)


async def make_ready(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    check_task_id(call)
    asked = decode(await call.optional_json_body(), ReadyRequest)
    not_before_ms = to_epoch_ms(asked.not_before, "not_before") if asked.not_before else None
    await authorize_task(service, call)
    try:
        index = await service.gateway.propose(
            make_idempotent(call, MakeReady(call.task_id, not_before_ms)), call.timeout_s()
        )
    except ProblemError as refused:
        raise _refine_not_found(service, call, refused) from refused
    return service.task_response(service.require_task(call.task_id), call, index)


async def cancel(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    check_task_id(call)
    asked = decode(await call.optional_json_body(), CancelRequest)
    await authorize_task(service, call)
    try:
        index = await service.gateway.propose(
            make_idempotent(call, Cancel(call.task_id, asked.reason)), call.timeout_s()
        )
    except ProblemError as refused:
        told = _refine_not_found(service, call, refused)
        if told is refused or service.require_task(call.task_id).state is not State.CANCELLED:
            raise told from refused
        index = service.peer.machine.index  # cancelled already: the same answer as the first time
    return service.task_response(service.require_task(call.task_id), call, index)


async def retry(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    check_task_id(call)
    decode(await call.optional_json_body(), EmptyRequest)
    await authorize_task(service, call)
    index = await service.gateway.retry(call.task_id, call.timeout_s(), scoped_idempotency_key(call))
    return service.task_response(service.require_task(call.task_id), call, index)


def _refine_not_found(service: HttpService, call: HttpRequest, refused: ProblemError) -> ProblemError:
    """The state soon forgets what has ended, history does not: who comes late is told what he would have been told
    early."""
    known = service.peer.find(call.task_id) if refused.kind == "not_found" else None
    if known is None:
        return refused
    return ProblemError(409, "already_ended", f"task {known.id} has ended; its state is {known.state}")
