"""HTTP handlers that cancel a task, retry it, let a held task start, or list and select its checkpoints."""

from functools import partial
from typing import Final

from msgspec.structs import replace

from quorate.api import tasks as api
from quorate.api.tasks import (
    CheckpointInfo,
    CheckpointListInfo,
    CheckpointRestoreRequest,
    ReadyRequest,
    TaskCancelRequest,
    TaskInfo,
    TaskRetryRequest,
)
from quorate.consensus.fsm.lifecycle.checkpoint_retention import list_candidates
from quorate.consensus.protocol.commands import Cancel, Command, MakeReady, RestoreCheckpoint
from quorate.consensus.replica.archives import read_checkpoints
from quorate.consensus.replica.lookup import preview_retry
from quorate.node.admission.errors import ProblemError, invalid_field, problem_from_outcome
from quorate.node.admission.tasks import to_epoch_ms
from quorate.node.http.addresses import resolve_address
from quorate.node.http.request import HttpRequest, make_idempotent, scoped_idempotency_key
from quorate.node.http.route import route
from quorate.node.http.serialization import format_hlc, render_value
from quorate.node.http.service import HttpService
from quorate.scheduling.model.effects import checksum_of
from quorate.scheduling.model.journal import Called
from quorate.scheduling.model.lifecycle import is_held
from quorate.scheduling.model.task import State, TaskId

MAX_SUGGESTED_NAMES: Final = 10


async def authorize_task(service: HttpService, request: HttpRequest) -> None:
    """Check that the caller may access the task's namespace, unless the caller has access to every namespace."""
    if request.caller.is_namespace_scoped:
        await service.gateway.read_index(request.timeout_s())
        service.require_task(request)


async def propose_change(
    service: HttpService, request: HttpRequest, command: Command, key_scope: str | None = ""
) -> None:
    """Commit a command for the unfinished task in the request's path. `key_scope` is None if it has its own key."""
    await authorize_task(service, request)
    proposal = command if key_scope is None else make_idempotent(request, command, key_scope)
    try:
        await service.gateway.propose(proposal, request.timeout_s())
    except ProblemError as rejection:
        if request.address is not None and rejection.kind == "already_ended":
            ended = request.task_id
            resolve_address(service, request)
            if request.task_id != ended:  # Another run has taken over the unique key since the lookup.
                redirected = replace(command, task=request.task_id)
                new_scope = key_scope and key_scope.replace(ended, request.task_id)
                await propose_change(service, request, redirected, new_scope)
                return
        machine = service.peer.machine
        is_new = request.task_id in machine.tasks or machine.is_being_created(request.task_id)
        if rejection.kind == "not_found" and is_new:  # The command has overtaken the creation of a staged task.
            await service.wait_for_staged_tasks(request, [request.task_id])
            await service.gateway.propose(proposal, request.timeout_s())
            return
        # The state machine does not find a task that has finished, because it exists only in the task history.
        task = service.peer.find(request.task_id) if rejection.kind == "not_found" else None
        if task is None:
            raise
        if not (isinstance(command, Cancel) and task.state is State.CANCELLED):  # Cancelling twice succeeds.
            detail = f"task {task.id} cannot be changed because it has ended; its state is {task.state}"
            raise ProblemError(409, "already_ended", detail) from rejection


async def check_accepted_name(service: HttpService, task: TaskId, name: str) -> None:
    """Reject a name that no step or task in the journal has, because accepting it would silently do nothing."""
    names: set[str] = set()
    position = 0
    while entries := service.peer.machine.workflows.read(task, position).entries:
        calls = [entry.event for entry in entries if isinstance(entry.event, Called)]
        names.update(call.name for call in calls if call.kind not in ("timer", "signal"))
        if name in names:
            return
        position += len(entries)
        await service.admission.background.yield_to_others()
    recorded = ", ".join(sorted(names)[:MAX_SUGGESTED_NAMES]) or "no calls"
    raise invalid_field(
        "accept", f"task {task} has not called a step or task named {name!r}; it has recorded {recorded}"
    )


@route(api.READY)
async def make_ready(service: HttpService, request: HttpRequest, body: ReadyRequest) -> TaskInfo:
    not_before_ms = to_epoch_ms(body.not_before, "not_before") if body.not_before else None
    if body.accept:
        await service.gateway.read_index(request.timeout_s())
        task = service.require_task(request)
        if is_held(task):  # Otherwise the state machine rejects the request, or recognizes it as a repetition.
            await check_accepted_name(service, task.id, body.accept)
    await propose_change(service, request, MakeReady(request.task_id, not_before_ms, body.skip, body.accept or ""))
    return service.render_task(request)


@route(api.CANCEL)
async def cancel(service: HttpService, request: HttpRequest, body: TaskCancelRequest) -> TaskInfo:
    await propose_change(service, request, Cancel(request.task_id, body.reason, body.if_unstarted, force=body.force))
    await service.wait_for_stacks([request.task_id])
    return service.render_task(request)


@route(api.RETRY)
async def retry(service: HttpService, request: HttpRequest, body: TaskRetryRequest) -> TaskInfo:
    await authorize_task(service, request)
    start = partial(service.peer.retry, request.task_id, key=scoped_idempotency_key(request), choice=body.from_)
    try:
        await service.gateway.await_done(start, request.timeout_s())
    except ProblemError as problem:
        if problem.kind != "needs_choice":
            raise
        # The state machine stores no text, so only a preview can say what the choice would do.
        rejection = preview_retry(service.peer.replica, service.require_task(request), body.from_)
        raise (problem if rejection is None else problem_from_outcome(rejection)) from None
    return service.render_task(request)


@route(api.CHECKPOINTS)
async def list_checkpoints(service: HttpService, request: HttpRequest) -> CheckpointListInfo:
    service.require_task(request)
    return _render_checkpoints(service, request)


@route(api.RESTORE)
async def restore(service: HttpService, request: HttpRequest, body: CheckpointRestoreRequest) -> CheckpointListInfo:
    await authorize_task(service, request)
    start = partial(service.peer.restore_checkpoint, RestoreCheckpoint(request.task_id, body.checkpoint))
    await service.gateway.await_done(start, request.timeout_s())
    return _render_checkpoints(service, request)


def _render_checkpoints(service: HttpService, request: HttpRequest) -> CheckpointListInfo:
    task = service.peer.find(request.task_id)
    record = None if task is None else read_checkpoints(service.peer.replica, task)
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
    candidates = list_candidates(record) if record.resumable else ()
    return CheckpointListInfo(request.task_id, checkpoints, candidates[0].number if candidates else None)
