"""The checkpoints of a task: what was saved, and from which the next attempt begins."""

from typing import Annotated

import msgspec
from aiohttp import web
from msgspec import Meta

from quorate.consensus.protocol.commands import RestoreCheckpoint
from quorate.node.admission.decode import decode
from quorate.node.http.request import HttpRequest
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.actions import authorize_task
from quorate.node.http.tasks.get import check_task_id, prepare_read
from quorate.node.http.tasks.task_info import encode, format_hlc
from quorate.scheduling.model.effects import checksum_of
from quorate.scheduling.model.task import Count


class CheckpointRestoreRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    checkpoint: Annotated[int, Meta(ge=1, le=1 << 48, description="number of a checkpoint of this task")]


class CheckpointInfo(msgspec.Struct):
    """`valid`: its checksum is right and no check has refused it; `rejected` says why it has. `chosen`: attempts from
    now on begin from it."""

    checkpoint: Count
    at: str
    attempt: int
    fence: int
    size_bytes: int
    valid: bool
    rejected: str | None
    chosen: bool
    state: msgspec.Raw


class CheckpointListInfo(msgspec.Struct):
    """Newest first. `begins_from`: where the next attempt begins; null for the very beginning."""

    id: str
    checkpoints: list[CheckpointInfo]
    begins_from: int | None


async def list_checkpoints(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("consistency")
    check_task_id(call)
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    call.authorize(service.require_task(call.task_id).namespace)
    return service.responses.json(encode(_render_checkpoints(service, call)), index=index, headers=headers)


async def restore(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    check_task_id(call)
    asked = decode(await call.json_body(), CheckpointRestoreRequest)
    await authorize_task(service, call)
    index = await service.gateway.propose(RestoreCheckpoint(call.task_id, asked.checkpoint), call.timeout_s())
    return service.responses.json(encode(_render_checkpoints(service, call)), index=index)


def _render_checkpoints(service: HttpService, call: HttpRequest) -> CheckpointListInfo:
    kept = service.peer.machine.kv
    record = kept.checkpoints(call.task_id)
    if record is None:
        return CheckpointListInfo(call.task_id, [], None)
    told = [
        CheckpointInfo(
            saved.number,
            format_hlc(saved.stamp),
            saved.attempt,
            saved.fence,
            len(saved.state),
            not saved.rejected and checksum_of(saved.state) == saved.checksum,
            saved.rejected or None,
            saved.number == record.chosen,
            msgspec.Raw(saved.state),
        )
        for saved in reversed(record.saved)
    ]
    best = kept.resume_candidates(call.task_id) if record.resumable else ()
    return CheckpointListInfo(call.task_id, told, best[0].number if best else None)
