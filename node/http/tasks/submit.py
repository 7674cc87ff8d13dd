"""`POST /v1/tasks`: submits one task or an atomic batch. `ndjson` handles streaming submissions."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

import msgspec
from aiohttp import web
from msgspec.structs import replace

from quorate.api import tasks as api
from quorate.api.endpoint import JSON, NDJSON
from quorate.api.tasks import SubmitQuery, TaskBatchRequest, TaskInfo, TaskRequest
from quorate.consensus.islands.outbox import with_delivery_key
from quorate.node.admission.decode import count_tasks, decode, is_batch
from quorate.node.admission.errors import ProblemError, invalid_field, too_large
from quorate.node.admission.tasks import SubmissionContext, admit_batch, admit_task
from quorate.node.http.audit import find_audited_starts
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import encode
from quorate.node.http.service import HttpService
from quorate.node.http.shards.outbox import SEED_HEADER, WAITED_HEADER, derive_ids
from quorate.node.http.tasks import outbox
from quorate.node.http.tasks.blobs import fetch_result, stream_task
from quorate.node.http.tasks.large_values import admit_task_blobs, read_large_body
from quorate.node.http.tasks.ndjson import post_stream
from quorate.node.http.tasks.signal_admission import admit_start_signals
from quorate.node.http.tasks.validation import check_handlers, refresh_configs, require_valid_tasks
from quorate.scheduling.model.task import NewTask, State, Task, TaskId
from quorate.scheduling.model.types import Ms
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


@dataclass(slots=True)
class Submission:
    """The JSON body of a request that submits one task or an atomic batch."""

    body: bytes
    is_batch: bool
    key: str
    context: SubmissionContext
    warnings: tuple[str, ...] = ()
    purged: dict[TaskId, Task] = field(default_factory=dict)
    """Placeholders for the runs that have received a repeated signal and have left the history since."""

    @property
    def prefix(self) -> str:
        """The field path of a task, with `{}` for its position."""
        return "tasks[{}]." if self.is_batch else ""

    def count_tasks(self) -> int:
        return count_tasks(self.body) if self.is_batch else 1

    def decode(self, service: HttpService) -> list[TaskRequest]:
        if not self.is_batch:
            return [decode(self.body, TaskRequest)]
        tasks = decode(self.body, TaskBatchRequest).tasks
        limit = service.settings.limits.request_tasks
        if len(tasks) > limit:
            detail = f"the batch is too large: got {len(tasks):,} tasks, expected at most {limit:,}"
            raise too_large("tasks", f"{detail}; send fewer tasks or use a stream (application/x-ndjson)")
        return tasks

    def reject_debounce(self, service: HttpService) -> None:
        """Reject `debounce` with `accept=local`, because a late delivery would replace newer arguments."""
        for position, task in enumerate(self.decode(service)):
            if task.debounce:
                detail = "`debounce` cannot be combined with accept=local; remove it, or submit without the outbox"
                raise invalid_field(self.prefix.format(position) + "debounce", detail)

    async def build(self, requests: Sequence[TaskRequest], new_id: Callable[[], TaskId]) -> list[NewTask]:
        if self.is_batch:
            return await admit_batch(requests, self.key, self.context, new_id)
        return [admit_task(requests[0], self.key, self.context, {}, new_id)]


@route(api.SUBMIT)
async def post_tasks(service: HttpService, request: HttpRequest, query: SubmitQuery) -> TaskInfo | web.StreamResponse:
    is_local = query.accept == "local"
    context = submission_context(service, request)
    if request.content_type() == NDJSON:
        if is_local:
            detail = "a streaming submission does not support accept=local; send a single task or a batch"
            raise invalid_field("accept", detail)
        return await post_stream(service, request, context)
    timeout_s = request.timeout_s()
    wait_s = request.result_wait_s()
    key = request.idempotency_key()
    request.wants_links()  # An invalid header must be rejected before the task is submitted.
    body = await read_large_body(service, request)
    submission = Submission(body, is_batch(body), key, context)
    if submission.is_batch and submission.count_tasks() == 1 and not submission.decode(service):
        return service.responses.build(b'{"tasks":[]}', status=201)
    if is_local:
        submission.reject_debounce(service)
        if service.peer.isolated_s > ISOLATED_S:
            return await _store_in_outbox(service, request, submission)
    try:
        ids = await _commit(service, request, submission, timeout_s, is_awaited=wait_s > 0)
    except ProblemError as problem:
        if not is_local or problem.kind != "no_quorum":
            raise
        return await _store_in_outbox(service, request, submission)
    if wait_s:
        await service.waiters.wait_for_tasks(ids, request.clamp_wait_s(wait_s))
    service.suggest_leader(request)
    task = submission.purged.get(ids[0]) or service.require_task(request, ids[0])
    if submission.is_batch:
        return await _stream_tasks(service, request, ids, submission.purged)
    request.response_headers["Location"] = f"/v1/tasks/{task.id}"
    if task.result is not None and await fetch_result(service, request, task):
        return await stream_task(service, request, task)
    info = service.render_task(request, task, has_args=False)
    if submission.warnings:
        info.warnings = submission.warnings
    return info


async def _commit(
    service: HttpService, request: HttpRequest, submission: Submission, timeout_s: float, *, is_awaited: bool
) -> list[TaskId]:
    """Validate and replicate the tasks. Only their IDs outlive the call, so a long poll holds no decoded batch."""
    body = submission.body
    prefix = submission.prefix
    async with service.admission.admit_submission(submission.count_tasks(), len(body), timeout_s):
        requests = submission.decode(service)
        request.audited_starts = find_audited_starts(requests)
        await refresh_configs(service, requests, timeout_s)
        tasks = await _build_tasks(service, request, submission, requests)
        if await check_handlers(service, request.caller, requests, prefix, timeout_s):
            tasks = await _build_tasks(service, request, submission, requests)
        await admit_task_blobs(service, request, tasks, prefix)
        if submission.is_batch or tasks[0].signal is not None:
            submission.warnings = await admit_start_signals(
                service, request, tasks, prefix, warns=not submission.is_batch
            )
        if is_awaited:
            service.waiters.require_capacity(len(tasks))
        is_call = is_awaited and not submission.is_batch
        ids, request.index = await service.gateway.submit(tasks, timeout_s, is_awaited=is_call)
    for start in request.audited_starts:
        start.target = ids[start.position]
    if ids != [task.id for task in tasks]:
        request.response_headers[REPLAYED_HEADER] = "true"
        for task, run in zip(tasks, ids, strict=True):
            if task.signal is not None and service.peer.find(run) is None:
                service.require_history()
                submission.purged[run] = _describe_purged_run(task, run)
    return ids


def _describe_purged_run(task: NewTask, run: TaskId) -> Task:
    """Acknowledge a repeated signal with start. The outcome of its run is no longer known, so none is reported."""
    return Task(
        id=run,
        seq=0,
        handler=task.handler,
        args=b"{}",
        namespace=task.namespace,
        queue=task.queue,
        priority=task.priority,
        key=task.key,
        digest=task.digest,
        not_before_ms=0,
        deadline_ms=0,
        timeout_ms=0,
        after=(),
        run_after_failure=False,
        retry=None,
        labels=None,
        principal=task.principal,
        trace="",
        submitted_stamp=0,
        state=State.READY,
        reason="purged",
    )


async def _build_tasks(
    service: HttpService, request: HttpRequest, submission: Submission, requests: Sequence[TaskRequest]
) -> list[NewTask]:
    if (seed := request.headers.get(SEED_HEADER)) is None:
        return await submission.build(requests, service.peer.new_id)
    if not (request.is_from_peer and is_task_id(seed)):
        raise invalid_field(SEED_HEADER, "this header is reserved for the peers of the cluster; remove it")
    new_id = derive_ids(TaskId(seed), service.shards.tag)  # The tasks get the IDs that their outbox has reported.
    try:
        waited_ms = msgspec.json.decode(request.headers.get(WAITED_HEADER, "0"), type=Ms)
    except msgspec.DecodeError:
        raise invalid_field(WAITED_HEADER, "expected a number of milliseconds") from None
    built = await submission.build(requests, new_id)
    return [with_delivery_key(replace(task, waited_ms=waited_ms)) for task in built]


async def _store_in_outbox(service: HttpService, request: HttpRequest, submission: Submission) -> web.StreamResponse:
    """Store tasks in the outbox of this peer, which has no quorum.

    Handlers and arguments are checked against the local replica, because the state machine does not check them. Other
    checks that need the cluster's state, such as whether dependencies exist, happen when the outbox delivers the tasks.
    """
    body = submission.body
    async with service.admission.admit_submission(submission.count_tasks(), len(body), request.timeout_s()):
        requests = submission.decode(service)
        request.audited_starts = find_audited_starts(requests)
        tasks = await submission.build(requests, service.peer.new_id)
        require_valid_tasks(service, request.caller, requests, submission.prefix)
        await admit_task_blobs(service, request, tasks, submission.prefix)
        return await outbox.submit_to_outbox(service, request, tasks)


async def _stream_tasks(
    service: HttpService, request: HttpRequest, ids: Sequence[TaskId], purged: Mapping[TaskId, Task]
) -> web.StreamResponse:
    """Stream the response in chunks, so that a large batch is rendered only as fast as the client reads."""
    response = service.responses.stream(JSON, request.index, request.response_headers, request.status)
    writer = await request.start_response(response)
    separator = b'{"tasks":['  # The caller has found the first task.
    for start in range(0, len(ids), YIELD_EVERY):
        found = filter(None, [service.peer.find(task) or purged.get(task) for task in ids[start : start + YIELD_EVERY]])
        if items := [encode(service.render_task(request, task, has_args=False)) for task in found]:
            await writer.write(separator + b",".join(items))
            separator = b","
        await service.admission.background.yield_to_others()
    await writer.write(b"]}")
    await writer.write_eof()
    return response
