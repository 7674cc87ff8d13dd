"""`POST /v1/tasks`: submits one task or an atomic batch. `ndjson` handles streaming submissions."""

from collections.abc import Callable, Sequence
from typing import Final

from aiohttp import web

from quorate.api import tasks as api
from quorate.api.endpoint import JSON, NDJSON
from quorate.api.tasks import SubmitQuery, TaskBatchRequest, TaskRequest
from quorate.consensus.islands.outbox import with_delivery_key
from quorate.node.admission.decode import count_tasks, decode, is_batch
from quorate.node.admission.errors import ProblemError, invalid_field, too_large
from quorate.node.admission.tasks import SubmissionContext, admit_batch, admit_task
from quorate.node.http.request import HttpRequest
from quorate.node.http.response import Headers
from quorate.node.http.route import route
from quorate.node.http.service import HttpService
from quorate.node.http.shards.outbox import SEED_HEADER, derive_ids
from quorate.node.http.tasks import outbox
from quorate.node.http.tasks.blobs import fetch_result, stream_task
from quorate.node.http.tasks.large_values import admit_task_blobs, read_large_body
from quorate.node.http.tasks.ndjson import post_stream
from quorate.node.http.tasks.validation import check_handlers, find_invalid_tasks, refresh_configs
from quorate.scheduling.model.task import TaskId
from quorate.scheduling.model.ulid import is_task_id

YIELD_EVERY: Final = 200
"""Number of tasks to render before yielding to the event loop."""
ISOLATED_S: Final = 2.0
"""Seconds without a quorum after which the peer stores `accept=local` submissions without trying the cluster first."""
REPLAYED_HEADER: Final = "Idempotent-Replayed"


def submission_context(service: HttpService, request: HttpRequest) -> SubmissionContext:
    return SubmissionContext(
        caller=request.caller,
        trace=request.trace(),
        args_bytes=service.settings.limits.args_bytes,
        region=service.settings.region,
        defaults=service.defaults,
        configs=service.peer.machine.configs,
        write_blob=request.blobs.add,
    )


@route(api.SUBMIT)
async def post_tasks(service: HttpService, request: HttpRequest, query: SubmitQuery) -> web.StreamResponse:
    is_local = query.accept == "local"
    context = submission_context(service, request)
    if request.content_type() == NDJSON:
        if is_local:
            raise invalid_field(
                "accept", "a streaming submission does not support accept=local; send a single task or a batch"
            )
        return await post_stream(service, request, context)
    timeout_s = request.timeout_s()
    wait_s = request.result_wait_s()
    key = request.idempotency_key()
    request.wants_links()  # An invalid header must be rejected before the task is submitted.
    body = await read_large_body(service, request)
    if count_tasks(body) == 1 and is_batch(body) and not decode_batch(service, body):
        return service.responses.json(b'{"tasks":[]}', status=201)
    if not is_local or service.peer.isolated_s <= ISOLATED_S:
        post = _post_batch if is_batch(body) else _post_single
        try:
            return await post(service, request, body, key, context, timeout_s, wait_s)
        except ProblemError as problem:
            if not is_local or problem.kind != "no_quorum":
                raise
    return await _post_to_outbox(service, request, body, key, context)


def _id_source(service: HttpService, request: HttpRequest) -> Callable[[], TaskId]:
    """Return the generator of task IDs. A submission from an outbox gets the IDs that its peer has reported."""
    seed = request.headers.get(SEED_HEADER)
    if seed is None:
        return service.peer.new_id
    if not request.is_from_peer or not is_task_id(seed):
        raise invalid_field(SEED_HEADER, "this header is reserved for the peers of the cluster; remove it")
    return derive_ids(TaskId(seed), service.shards.tag)


async def _post_single(
    service: HttpService,
    request: HttpRequest,
    body: bytes,
    key: str,
    context: SubmissionContext,
    timeout_s: float,
    wait_s: float,
) -> web.StreamResponse:
    async with service.admission.admit_submission(1, len(body), timeout_s):
        task_request = decode(body, TaskRequest)
        await refresh_configs(service, (task_request.config,), timeout_s)
        task = admit_task(task_request, key, context, {}, _id_source(service, request))
        if SEED_HEADER in request.headers:
            task = with_delivery_key(task)
        await check_handlers(service, (task_request,), ("",), timeout_s)
        await admit_task_blobs(service, request, (task,))
        if wait_s:
            service.waiters.require_capacity(1)
        (task_id,), index = await service.gateway.submit((task,), timeout_s, is_awaited=wait_s > 0)
    if wait_s:
        await service.waiters.wait_for_tasks((task_id,), request.clamp_wait_s(wait_s))
    headers = service.submission_headers(request)
    headers["Location"] = f"/v1/tasks/{task_id}"
    if task_id != task.id:
        headers[REPLAYED_HEADER] = "true"
    found = service.require_task(request, task_id)
    if found.result is not None and await fetch_result(service, request, found):
        return await stream_task(service, request, found, index, 201, headers)
    info = service.encode_task(found, request, has_args=False)
    return service.responses.json(info, status=201, index=index, headers=headers)


async def _post_to_outbox(
    service: HttpService, request: HttpRequest, body: bytes, key: str, context: SubmissionContext
) -> web.StreamResponse:
    """Store tasks in the outbox of this peer, which has no quorum.

    Handlers and arguments are checked against the local replica, because the state machine does not check them. Other
    checks that need the cluster's state, such as whether dependencies exist, happen when the outbox delivers the tasks.
    """
    async with service.admission.admit_submission(count_tasks(body), len(body), request.timeout_s()):
        if batch := is_batch(body):
            task_requests = decode_batch(service, body)
            tasks = await admit_batch(task_requests, key, context, service.peer.new_id)
        else:
            task_requests = [decode(body, TaskRequest)]
            tasks = [admit_task(task_requests[0], key, context, {}, service.peer.new_id)]
        for position, field, message in find_invalid_tasks(service, task_requests):
            raise invalid_field(f"tasks[{position}].{field}" if batch else field, message)
        await admit_task_blobs(service, request, tasks, "tasks[{}]." if batch else "")
        return await outbox.submit_to_outbox(service, request, tasks)


def decode_batch(service: HttpService, body: bytes) -> list[TaskRequest]:
    tasks, limit = decode(body, TaskBatchRequest).tasks, service.settings.limits.request_tasks
    if len(tasks) > limit:
        fix = "send fewer tasks or use a stream (application/x-ndjson)"
        raise too_large("tasks", f"the batch is too large: got {len(tasks):,} tasks, expected at most {limit:,}; {fix}")
    return tasks


async def _post_batch(
    service: HttpService,
    request: HttpRequest,
    body: bytes,
    key: str,
    context: SubmissionContext,
    timeout_s: float,
    wait_s: float,
) -> web.StreamResponse:
    async with service.admission.admit_submission(count_tasks(body), len(body), timeout_s):
        task_requests = decode_batch(service, body)
        await refresh_configs(service, [task.config for task in task_requests], timeout_s)
        tasks = await admit_batch(task_requests, key, context, _id_source(service, request))
        if SEED_HEADER in request.headers:
            tasks = list(map(with_delivery_key, tasks))
        await check_handlers(service, task_requests, [f"tasks[{n}]." for n in range(len(tasks))], timeout_s)
        await admit_task_blobs(service, request, tasks, "tasks[{}].")
        if wait_s:
            service.waiters.require_capacity(len(tasks))
        ids, index = await service.gateway.submit(tasks, timeout_s)
    is_replayed = any(task_id != task.id for task_id, task in zip(ids, tasks, strict=True))
    del task_requests, tasks  # A long poll or a slow reader must not keep the decoded batch in memory.
    if wait_s:
        await service.waiters.wait_for_tasks(ids, request.clamp_wait_s(wait_s))
    headers = {**service.responses.common_headers, "Content-Type": JSON, "Quorate-Index": str(index)}
    headers |= service.submission_headers(request)
    if is_replayed:
        headers[REPLAYED_HEADER] = "true"
    return await _stream_tasks(service, request, ids, headers)


async def _stream_tasks(
    service: HttpService, request: HttpRequest, ids: Sequence[TaskId], headers: Headers
) -> web.StreamResponse:
    """Stream the response in chunks, so that a large batch is rendered only as fast as the client reads."""
    service.require_task(request, ids[0])
    response = web.StreamResponse(status=201, headers=headers)
    await response.prepare(request.raw)
    separator = b'{"tasks":['
    for start in range(0, len(ids), YIELD_EVERY):
        found = [service.peer.find(task) for task in ids[start : start + YIELD_EVERY]]
        await response.write(
            separator
            + b",".join(service.encode_task(task, request, has_args=False) for task in found if task is not None)
        )
        await service.admission.background.yield_to_others()
        separator = b","
    await response.write_eof(b"]}")
    return response
