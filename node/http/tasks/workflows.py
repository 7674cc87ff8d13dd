"""HTTP handlers that send a signal to a workflow and read its journal and its published values."""

from collections.abc import Sequence
from functools import partial

import msgspec

from quorate.api import workflows as api
from quorate.api.parameters import PageQuery
from quorate.api.tasks import TaskInfo
from quorate.api.workflows import JournalEntryInfo, JournalInfo, PublishedInfo, PublishedQuery
from quorate.consensus.fsm.queries.workflows import PAGE_BYTES
from quorate.consensus.protocol.commands import SendSignal
from quorate.consensus.protocol.commands.outcomes import reject
from quorate.consensus.replica.archives import read_journal
from quorate.consensus.replica.keys import find_update, has_applied
from quorate.node.admission.errors import ProblemError, not_found, problem_from_outcome
from quorate.node.http.parameters import decode_number_cursor
from quorate.node.http.request import HttpRequest, scoped_idempotency_key
from quorate.node.http.route import route
from quorate.node.http.serialization import OMITTED, format_optional_time, format_time, render_value
from quorate.node.http.service import HttpService
from quorate.node.http.task_info import render_error, render_published
from quorate.node.http.tasks.actions import propose_change
from quorate.node.http.tasks.signal_admission import admit_signal, read_signal
from quorate.scheduling.model.journal import Called, Ended, JournalEntry, Observed, Replied, Signalled, TimedOut
from quorate.scheduling.model.task import TaskId


@route(api.SIGNAL)
async def send_signal(service: HttpService, request: HttpRequest) -> TaskInfo:
    is_repeated = partial(has_applied, service.peer.replica, scoped_idempotency_key(request) + request.task_id)
    if request.address is not None and service.peer.find(request.task_id) is None and is_repeated():
        raise not_found(
            "Idempotency-Key",
            f"a signal with this key has already reached task {request.task_id}, which had this address and has been "
            "removed from history; use a new key to signal a later run",
        )
    signal = await read_signal(service, request)
    warnings = await admit_signal(service, request, signal, is_repeated)
    command = SendSignal(request.task_id, signal.name, signal.stored)
    # The key is scoped to the task, so that the ID of one event can be the key of its signals to many workflows.
    await propose_change(service, request, command, key_scope=request.task_id)
    info = service.render_task(request)
    info.warnings = warnings or OMITTED
    return info


@route(api.PUBLISHED)
async def get_published(service: HttpService, request: HttpRequest, query: PublishedQuery) -> PublishedInfo:
    waiters = service.waiters
    wait_s = request.clamp_wait_s(request.preferred_wait_s() if query.wait is None else query.wait)
    deadline = waiters.loop.time() + wait_s
    info = _read_published(service, request, query.name)
    while wait_s > 0 and info.version <= query.after and not info.has_ended:
        waiters.require_capacity(1)
        was_woken = await waiters.wait_for_publication(request.task_id, wait_s)
        wait_s = deadline - waiters.loop.time() if was_woken else 0.0
        info = _read_published(service, request, query.name)
    request.index = service.peer.machine.index
    return info


def _read_published(service: HttpService, request: HttpRequest, selected: str | None) -> PublishedInfo:
    task = service.require_task(request)
    declared = service.find_declaration(task.handler)
    if declared is not None and not declared.is_workflow and not service.peer.machine.workflows.is_workflow(task):
        raise problem_from_outcome(reject("not_a_workflow", task=task.id, handler=task.handler))
    values = {name: each for name, each in render_published(task).items() if selected in (None, name)}
    version = max([each.version for each in values.values()], default=0)
    return PublishedInfo(task.id, task.state, version, values)


@route(api.JOURNAL)
async def get_journal(service: HttpService, request: HttpRequest, query: PageQuery) -> JournalInfo:
    limit = query.limit
    cursor = decode_number_cursor(query.cursor) or 0
    page = read_journal(service.peer.replica, service.require_task(request), cursor)
    if page.problem:
        raise ProblemError(409, "journal_unreadable", page.problem)
    entries = [render_entry(number, entry) for number, entry in enumerate(page.entries[:limit], cursor)]
    entries = _add_replies(service, request.task_id, page.entries, entries)
    for entry in entries:
        is_task = entry.kind in ("task", "detached")
        entry.is_workflow = is_task and service.peer.machine.workflows.is_declared(entry.name)
        if entry.namespace and not request.caller.allows("read", entry.namespace):
            entry.value = None
            entry.error = None
            entry.peer = ""
    end = cursor + len(entries)
    return JournalInfo(request.task_id, entries, str(end) if end < page.length else None)


def _add_replies(
    service: HttpService, task: TaskId, stored: Sequence[JournalEntry], entries: list[JournalEntryInfo]
) -> list[JournalEntryInfo]:
    """Add the replies, which are stored outside the journal. Shorten the page if they are large."""
    size_bytes = 0
    for count, entry in enumerate(entries, 1):
        event = stored[count - 1].event
        if not isinstance(event, Replied):
            continue
        update = find_update(service.peer.replica, task, event.update_key)
        reply = b"" if update is None else update.result
        entry.value = render_value(reply) if reply else None
        size_bytes += len(reply)
        if size_bytes >= PAGE_BYTES:
            return entries[:count]
    return entries


def render_entry(number: int, entry: JournalEntry) -> JournalEntryInfo:
    event = entry.event
    fields = msgspec.structs.asdict(event)
    for name in ("failed_calls", "point", "has_completed_calls"):  # The task shows what follows from them.
        fields.pop(name, None)
    if isinstance(event, Called):
        fields["due"] = format_optional_time(fields.pop("due_ms"))
    elif isinstance(event, Signalled):
        fields["value"] = render_value(event.value)
        fields["start_bytes"] = len(fields.pop("start"))
    elif isinstance(event, TimedOut):
        fields["call"] = event.call or ""
    elif isinstance(event, Replied):
        del fields["result"], fields["update_key"]
    elif isinstance(event, Observed) and event.value is not None:
        fields["value"] = render_value(event.value)
        fields["has_value"] = True
    elif isinstance(event, Ended):
        result = fields.pop("result")
        retry_ms = fields.pop("retry_ms")
        fields["outcome"] = "failed" if event.error else "cancelled" if result is None else "succeeded"
        fields["value"] = result and render_value(result)
        fields["error"] = render_error(event.error)
        fields["retry_s"] = None if retry_ms is None else retry_ms / 1000
    return JournalEntryInfo(number, format_time(entry.at_ms), str(event.__struct_config__.tag), **fields)
