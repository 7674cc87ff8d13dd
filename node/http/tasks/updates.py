"""HTTP handlers that send an update to a workflow and wait for its reply.

Invariant: an update that the cluster has accepted never gets an error status, which would mean that it had no effect.
"""

from quorate.api import workflows as api
from quorate.api.workflows import ReplyQuery, UpdateInfo
from quorate.consensus.fsm.records.updates import UpdateRecord
from quorate.consensus.protocol.commands import SendSignal
from quorate.consensus.replica.keys import find_update
from quorate.node.admission.errors import not_found
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import render_value
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.actions import propose_change
from quorate.node.http.tasks.signal_admission import admit_signal, read_signal

MESSAGES = {
    "unread": "workflow {run} {ending} without reading the update {name}",
    "unanswered": "workflow {run} read the update {name}, but {ending} without replying",
}
ENDINGS = {"succeeded": "ended", "cancelled": "was cancelled"}


@route(api.UPDATE)
async def send_update(service: HttpService, request: HttpRequest) -> UpdateInfo:
    request.caller.check_permission("read", "principal")  # The reply is data of the workflow, like its result.
    wait_s = request.preferred_wait_s()
    key = request.idempotency_key() or service.peer.new_id()
    signal = await read_signal(service, request)
    task = request.task_id
    replica = service.peer.replica
    warnings = await admit_signal(service, request, signal, lambda: find_update(replica, task, key) is not None)
    if wait_s:
        service.waiters.require_capacity(1)
    # An update is its own idempotency record, but that does not tie an address to its run.
    key_scope = None if request.address is None else f"{task}\0update"
    await propose_change(service, request, SendSignal(task, signal.name, signal.stored, key), key_scope)
    update = find_update(replica, request.task_id, key)
    if update is None and not replica.history_complete:  # The client reads the reply with another request.
        request.status = 202
        return UpdateInfo(request.task_id, signal.name, key, "pending")
    if update is None:
        return UpdateInfo(task, signal.name, key, "unknown", message="the outcome of the update is no longer retained")
    info = await _await_reply(service, request, update, wait_s)
    info.warnings = warnings if info.state == "pending" else ()
    return info


@route(api.REPLY)
async def get_reply(service: HttpService, request: HttpRequest, query: ReplyQuery) -> UpdateInfo:
    wait_s = request.preferred_wait_s()
    update = find_update(service.peer.replica, request.task_id, query.key)
    if update is None:
        service.require_history()
        task = service.require_task(request)
        raise not_found("key", f"workflow {task.id} has no update with the key {query.key!r}, or it has expired")
    request.authorize_object(update.namespace)
    if wait_s and update.state == "pending":
        service.waiters.require_capacity(1)
    return await _await_reply(service, request, update, wait_s)


async def _await_reply(service: HttpService, request: HttpRequest, update: UpdateRecord, wait_s: float) -> UpdateInfo:
    if wait_s and update.state == "pending":
        await service.waiters.wait_for_result(update.number, request.clamp_wait_s(wait_s))
        update = find_update(service.peer.replica, update.first_run, update.key) or update
        request.index = service.peer.machine.index
    info = UpdateInfo(update.run, update.name, update.key, update.state, message=update.detail)
    if update.state == "pending":
        request.status = 202
    elif update.state == "replied":
        info.value = render_value(update.result)
    elif update.state in MESSAGES:
        ending = ENDINGS.get(update.detail, update.detail)
        info.message = MESSAGES[update.state].format(run=update.run, name=update.name, ending=ending)
    return info
