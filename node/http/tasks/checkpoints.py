"""Handlers that list the checkpoints of a task and select the one from which it resumes."""

from quorate.api import tasks as api
from quorate.api.tasks import CheckpointInfo, CheckpointListInfo, CheckpointRestoreRequest
from quorate.consensus.protocol.commands import RestoreCheckpoint
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import format_hlc, render_value
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.actions import authorize_task
from quorate.scheduling.model.effects import checksum_of


@route(api.CHECKPOINTS)
async def list_checkpoints(service: HttpService, request: HttpRequest) -> CheckpointListInfo:
    service.require_task(request)
    return _render_checkpoints(service, request)


@route(api.RESTORE)
async def restore(service: HttpService, request: HttpRequest, body: CheckpointRestoreRequest) -> CheckpointListInfo:
    await authorize_task(service, request)
    await service.gateway.propose(RestoreCheckpoint(request.task_id, body.checkpoint), request.timeout_s())
    return _render_checkpoints(service, request)


def _render_checkpoints(service: HttpService, request: HttpRequest) -> CheckpointListInfo:
    store = service.peer.machine.kv
    record = store.checkpoints(request.task_id)
    if record is None:
        return CheckpointListInfo(request.task_id, [], None)
    may_read = request.caller.allows("read", service.require_task(request).namespace)
    checkpoints = [
        CheckpointInfo(
            checkpoint.number,
            format_hlc(checkpoint.stamp),
            checkpoint.attempt,
            checkpoint.fence,
            len(checkpoint.state),
            not checkpoint.rejected and checksum_of(checkpoint.state) == checkpoint.checksum,
            checkpoint.rejected or None,
            checkpoint.number == record.chosen,
            render_value(checkpoint.state) if may_read else None,
        )
        for checkpoint in reversed(record.saved)
    ]
    candidates = store.resume_candidates(request.task_id) if record.resumable else ()
    return CheckpointListInfo(request.task_id, checkpoints, candidates[0].number if candidates else None)
