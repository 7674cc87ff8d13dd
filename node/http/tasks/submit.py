"""`POST /v1/tasks`: one task object, or many that stand or fall together. (Streams: `ndjson.py`.)"""

import asyncio
from collections.abc import Sequence
from typing import Final

from aiohttp import web

from quorate.node.admission.decode import decode, is_batch
from quorate.node.admission.errors import ProblemError, invalid_field, too_large
from quorate.node.admission.tasks import SubmissionContext, admit_batch, admit_task
from quorate.node.http.request import HttpRequest
from quorate.node.http.resources import outbox
from quorate.node.http.resources.configs import refresh_configs
from quorate.node.http.response import JSON, NDJSON, Headers
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.ndjson import post_stream
from quorate.node.http.tasks.task_info import encode, render_task
from quorate.node.http.tasks.validation import check_handlers
from quorate.node.wire.model import TaskBatchRequest, TaskRequest
from quorate.scheduling.model.task import TaskId

YIELD_EVERY: Final = 200
"""Tasks rendered before the loop gets a turn again."""
ISOLATED_S: Final = 2.0
"""Without word from a majority for longer than this a peer does not ask it first."""
REPLAYED_HEADER: Final = "Idempotent-Replayed"


def submission_context(service: HttpService, call: HttpRequest) -> SubmissionContext:
    """Who asks, and what this peer adds to the tasks of the request."""
    return SubmissionContext(
        principal=call.principal,
        trace=call.trace(),
        attempt_timeout_ms=round(service.settings.attempt_timeout_s * 1000),
        args_bytes=service.settings.limits.args_bytes,
        permissions=call.permissions,
        region=service.settings.region,
        defaults=service.defaults,
        configs=service.peer.machine.configs,
    )


async def post_tasks(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    is_local = outbox.accepts_locally(call.query(outbox.ACCEPT))
    by = submission_context(service, call)
    if call.content_type() == NDJSON:
        if is_local:
            raise invalid_field(
                outbox.ACCEPT, "a stream is accepted by the cluster only; send tasks one by one, or together"
            )
        return await post_stream(service, call, by)
    timeout_s = call.timeout_s()
    wait_s = call.preferred_wait_s()
    key = call.idempotency_key()
    body = await call.json_body()
    if is_local:
        return await _post_locally(service, call, body, key, by)
    if is_batch(body):
        return await _post_batch(service, call, _decode_batch(service, body), key, by, timeout_s, wait_s)
    asked = decode(body, TaskRequest)
    await refresh_configs(service, (asked.config,), timeout_s)
    task = admit_task(asked, key, by, {}, service.peer.new_id)
    await check_handlers(service, (asked,), ("",), timeout_s)
    (stored,), index = await service.gateway.submit((task,), timeout_s)
    if wait_s:
        await service.waiters.wait_for_tasks((stored,), call.clamp_wait_s(wait_s))
    headers = {"Location": f"/v1/tasks/{stored}"}
    if stored != task.id:
        headers[REPLAYED_HEADER] = "true"
    return service.task_response(service.require_task(stored), call, index, status=201, headers=headers)


async def _post_locally(
    service: HttpService, call: HttpRequest, body: bytes, key: str, by: SubmissionContext
) -> web.StreamResponse:
    """To the cluster if it can be reached, else into this peer's outbox. What only the cluster knows (handlers,
    configurations, dependencies) is looked at when it gets there."""
    if is_batch(body):
        tasks = await admit_batch(_decode_batch(service, body), key, by, service.peer.new_id)
    else:
        tasks = [admit_task(decode(body, TaskRequest), key, by, {}, service.peer.new_id)]
    if service.peer.isolated_s > ISOLATED_S:
        return await outbox.submit_to_outbox(service, call, tasks)
    try:
        ids, index = await service.gateway.submit(tasks, call.timeout_s())
    except ProblemError as problem:
        if problem.kind != "no_quorum":
            raise
        return await outbox.submit_to_outbox(service, call, tasks)
    if not is_batch(body):
        headers = {"Location": f"/v1/tasks/{ids[0]}"}
        return service.task_response(service.require_task(ids[0]), call, index, status=201, headers=headers)
    headers = {**service.responses.common_headers, "Content-Type": JSON, "Quorate-Index": str(index)}
    return await _stream_tasks(service, call, ids, headers)


def _decode_batch(service: HttpService, body: bytes) -> list[TaskRequest]:
    """Raises Problem, also when they are more than one request may have."""
    tasks, limit = decode(body, TaskBatchRequest).tasks, service.settings.limits.request_tasks
    if len(tasks) > limit:
        fix = "send fewer, or a stream (application/x-ndjson)"
        raise too_large("tasks", f"got {len(tasks):,} tasks, expected at most {limit:,}; {fix}")
    return tasks


async def _post_batch(
    service: HttpService,
    call: HttpRequest,
    asked: list[TaskRequest],
    key: str,
    by: SubmissionContext,
    timeout_s: float,
    wait_s: float,
) -> web.StreamResponse:
    await refresh_configs(service, [task.config for task in asked], timeout_s)
    tasks = await admit_batch(asked, key, by, service.peer.new_id)
    await check_handlers(service, asked, [f"tasks[{n}]." for n in range(len(tasks))], timeout_s)
    ids, index = await service.gateway.submit(tasks, timeout_s)
    if wait_s:
        await service.waiters.wait_for_tasks(ids, call.clamp_wait_s(wait_s))
    headers = {**service.responses.common_headers, "Content-Type": JSON, "Quorate-Index": str(index)}
    if call.applied_preference:
        headers["Preference-Applied"] = call.applied_preference
    if any(stored != task.id for stored, task in zip(ids, tasks, strict=True)):
        headers[REPLAYED_HEADER] = "true"
    return await _stream_tasks(service, call, ids, headers)


async def _stream_tasks(
    service: HttpService, call: HttpRequest, ids: Sequence[TaskId], headers: Headers
) -> web.StreamResponse:
    """Results of many tasks may be large together: no more is rendered than the client has room for."""
    service.require_task(ids[0])
    response = web.StreamResponse(status=201, headers=headers)
    await response.prepare(call.raw)
    opening = b'{"tasks":['
    for start in range(0, len(ids), YIELD_EVERY):
        machine = service.peer.machine
        found = [service.peer.find(task) for task in ids[start : start + YIELD_EVERY]]
        await response.write(
            opening + b",".join(encode(render_task(task, machine)) for task in found if task is not None)
        )
        await asyncio.sleep(0)
        opening = b","
    await response.write_eof(b"]}")
    return response
