"""HTTP handlers that send a signal to a workflow and read its journal."""

import re
from urllib.parse import unquote

import msgspec
from aiohttp import web

from quorate.api import workflows as api
from quorate.api.workflows import JournalEntryInfo, JournalInfo, SignalRequest
from quorate.consensus.protocol.commands import SendSignal
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import invalid_field
from quorate.node.admission.tasks import encode_signal
from quorate.node.http.consistency import prepare_read
from quorate.node.http.pagination import parse_integer, parse_limit
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import encode, format_optional_time, format_time
from quorate.node.http.service import HttpService
from quorate.node.http.task_info import render_error
from quorate.node.http.tasks.actions import propose_change
from quorate.node.http.tasks.get import check_task_id
from quorate.scheduling.model.journal import SIGNAL_NAME_PATTERN, Called, Ended, JournalEntry, Signalled


@route(api.SIGNAL)
async def send_signal(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    check_task_id(request)
    name = unquote(request.raw_last_param)
    if not re.fullmatch(SIGNAL_NAME_PATTERN, name):
        raise invalid_field(
            "name", f"invalid signal name: got {name[:100]!r}, expected 1 to 128 letters, digits or `_.:-`"
        )
    body = decode(await request.optional_json_body(), SignalRequest)
    command = SendSignal(request.task_id, name, encode_signal(body.value, service.settings.limits.args_bytes))
    # The key is scoped to the task, so that the ID of one event can be the key of its signals to many workflows.
    index = await propose_change(service, request, command, key_scope=request.task_id)
    return service.task_response(service.require_task(request), request, index)


@route(api.JOURNAL)
async def get_journal(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    check_task_id(request)
    limit, cursor = parse_limit(request.query.get("limit")), parse_integer(request.query.get("cursor", "0"), "cursor")
    index, headers = await prepare_read(service, request, request.query.get("consistency"))
    page = service.peer.machine.workflows.read(service.require_task(request).id, cursor)
    entries = [render_entry(number, entry) for number, entry in enumerate(page.entries[:limit], cursor)]
    for entry in entries:
        if entry.namespace and not request.caller.allows("read", entry.namespace):
            entry.value, entry.error, entry.peer = None, None, ""
    end = cursor + len(entries)
    info = JournalInfo(request.task_id, entries, str(end) if end < page.length else None)
    return service.responses.json(encode(info), index=index, headers=headers)


def render_entry(number: int, entry: JournalEntry) -> JournalEntryInfo:
    event = entry.event
    fields = msgspec.structs.asdict(event)
    if isinstance(event, Called):
        fields["due"] = format_optional_time(fields.pop("due_ms"))
    elif isinstance(event, Signalled):
        fields["value"] = msgspec.Raw(event.value)
    elif isinstance(event, Ended):
        result, retry_ms = fields.pop("result"), fields.pop("retry_ms")
        fields["outcome"] = "failed" if event.error else "cancelled" if result is None else "succeeded"
        fields["value"], fields["error"] = result and msgspec.Raw(result), render_error(event.error)
        fields["retry_s"] = None if retry_ms is None else retry_ms / 1000
    return JournalEntryInfo(number, format_time(entry.at_ms), str(event.__struct_config__.tag), **fields)
