"""`POST /v1/tasks?accept=local` and `/v1/outbox`: accepts submissions locally while the peer has no quorum.

Invariant: 201 means that a majority has stored the task, and 202 that this peer has. The server responds with 202
only if the caller opted in.
"""

from collections.abc import Sequence
from itertools import islice

from aiohttp import web

from quorate.api import reconciliation as api
from quorate.api.reconciliation import OfflineResultInfo, OutboxEntryInfo, OutboxInfo, OutboxQuery
from quorate.consensus.islands.outbox import OutboxEntry, RemoteSubmission
from quorate.consensus.protocol.commands import OfflineResult, SetError, SetResult
from quorate.node.admission.errors import ProblemError, not_found
from quorate.node.http.parameters import decode_number_cursor
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import (
    OMITTED,
    copy_fields,
    encode,
    format_hlc,
    format_optional_time,
    format_time,
    render_value,
)
from quorate.node.http.service import HttpService
from quorate.node.http.task_info import render_error
from quorate.scheduling.model.task import NewTask


async def submit_to_outbox(
    service: HttpService,
    request: HttpRequest,
    tasks: Sequence[NewTask],
    remote: RemoteSubmission | None = None,
    *,
    was_sent: bool = False,
) -> web.Response:
    """Store the tasks in the outbox and respond with 202."""
    outbox = service.peer.outbox
    (number, *_), _ = await service.gateway.await_done(
        lambda _deadline, reply: outbox.accept(tasks, reply, remote, was_sent=was_sent), request.timeout_s()
    )
    entry = outbox.entries[int(number)]
    headers = {"Location": f"/v1/outbox/{entry.number}"}
    return service.responses.build(encode(_render_entry(service, request, entry)), status=202, headers=headers)


@route(api.LIST_OUTBOX)
async def list_entries(service: HttpService, request: HttpRequest, query: OutboxQuery) -> OutboxInfo:
    limit = query.limit
    after = decode_number_cursor(query.cursor) or 0
    readable = [entry for entry in service.peer.outbox.entries.values() if _may_read(request, entry)]
    waiting = sum(entry.state == "waiting" for entry in readable)
    found = list(islice((entry for entry in readable if entry.number > after), limit + 1))
    cursor = str(found[limit - 1].number) if len(found) > limit else None
    entries = [_render_entry(service, request, entry) for entry in found[:limit]]
    return OutboxInfo(waiting, entries, cursor)


@route(api.GET_OUTBOX_ENTRY)
async def get_entry(service: HttpService, request: HttpRequest) -> OutboxEntryInfo:
    entry = _require_entry(service, request)
    for namespace in _namespaces_of(entry):
        request.authorize_object(namespace, "number")
    return _render_entry(service, request, entry)


@route(api.DELETE_OUTBOX_ENTRY)
async def delete_entry(service: HttpService, request: HttpRequest) -> None:
    """Delete a submission from this peer's outbox. If it cannot have reached the cluster, this withdraws it."""
    entry = _require_entry(service, request)
    request.caller.check_withdrawal(entry.principal, _namespaces_of(entry), "number")
    timeout_s = request.timeout_s()
    if not service.peer.outbox.delete(entry.number):
        raise ProblemError(
            409,
            "conflict",
            "it is too late to withdraw this submission from the outbox: it may have reached the cluster, or its "
            "tasks have started during a network partition; cancel the tasks once the entry is delivered",
            field="number",
        )
    await service.gateway.flush(timeout_s)  # Otherwise a crash could bring the entry back.


def _namespaces_of(entry: OutboxEntry) -> tuple[str, ...]:
    """Return the entry's namespaces. A corrupt entry gets a name that no namespace-scoped principal can have."""
    return entry.namespaces or ("",)


def _may_read(request: HttpRequest, entry: OutboxEntry) -> bool:
    return all(request.caller.allows("read", namespace) for namespace in _namespaces_of(entry))


def _require_entry(service: HttpService, request: HttpRequest) -> OutboxEntry:
    entry = service.peer.outbox.entries.get(int(request.path_param))
    if entry is not None:
        return entry
    detail = (
        f"the outbox of peer {service.peer.id!r} has no entry {request.path_param[:40]!r}; query the peer "
        "that accepted the submission"
    )
    raise not_found("number", detail)


def _render_entry(service: HttpService, request: HttpRequest, entry: OutboxEntry) -> OutboxEntryInfo:
    results = service.peer.island.offline_log.results if _may_read(request, entry) else {}
    return OutboxEntryInfo(
        entry.number,
        service.peer.id,
        entry.state,
        format_time(entry.accepted_ms),
        format_optional_time(entry.settled_ms),
        list(entry.ids),
        list(entry.task_ids),
        entry.reason,
        [_render_offline_result(results[task]) for task in entry.ids if task in results] or OMITTED,
    )


def _render_offline_result(offline: OfflineResult) -> OfflineResultInfo:
    result = next((op.result for op in offline.ops if isinstance(op, SetResult)), b"null")
    error = next((op.error for op in offline.ops if isinstance(op, SetError)), None)
    at = format_hlc(offline.ended_stamp)
    return copy_fields(OfflineResultInfo, offline, ended_at=at, result=render_value(result), error=render_error(error))
