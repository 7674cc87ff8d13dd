"""`/v1/namespaces`: weights, quotas and rules of tenants.

Law: what is put replaces all that was there. A namespace needs no settings to be used: without, it has weight 1 and no
limits.
"""

import msgspec
from aiohttp import web

from quorate.consensus.fsm.records.namespaces import NamespaceRecord
from quorate.consensus.protocol.commands import SetNamespace
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import invalid_field
from quorate.node.http.ports import MachineView
from quorate.node.http.request import HttpRequest
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.get import prepare_read
from quorate.node.http.tasks.search import parse_limit
from quorate.node.http.tasks.task_info import encode
from quorate.node.wire.failing_model import build_retry
from quorate.node.wire.names import Identifier
from quorate.node.wire.order_model import NamespaceInfo, NamespaceListInfo, NamespaceRequest, NamespaceRetryInfo
from quorate.scheduling.model.task import Retry


async def list_namespaces(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("limit", "cursor", "consistency")
    limit = parse_limit(asked.get("limit"))
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    machine = service.peer.machine
    names = sorted({*machine.namespaces, *machine.live_namespaces})
    may_see = call.permissions.namespaces
    names = [n for n in names if n > asked.get("cursor", "") and (may_see is None or n in may_see)]
    told = [render_namespace(name, machine) for name in names[:limit]]
    cursor = names[limit - 1] if len(names) > limit else None
    return service.responses.json(encode(NamespaceListInfo(told, cursor)), index=index, headers=headers)


async def get_namespace(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("consistency")
    name = _parse_name(call)
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    return service.responses.json(encode(render_namespace(name, service.peer.machine)), index=index, headers=headers)


async def put_namespace(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    name = _parse_name(call)
    asked = decode(await call.json_body(), NamespaceRequest)
    if asked.burst is not None and asked.rate is None:
        raise invalid_field("burst", f"got {asked.burst} without `rate`; expected both, or neither")
    retry = build_retry(asked.retry)
    command = SetNamespace(
        name,
        asked.weight,
        asked.live or 0,
        asked.running or 0,
        asked.rate or 0,
        asked.burst or 0,
        asked.closed,
        asked.queues,
        b"" if retry is None else msgspec.msgpack.encode(retry),
    )
    index = await service.gateway.propose(command, call.timeout_s())
    return service.responses.json(encode(render_namespace(name, service.peer.machine)), index=index)


async def delete_namespace(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    """Whether or not it had settings: repeated, it is done again."""
    call.query()
    index = await service.gateway.propose(SetNamespace(_parse_name(call)), call.timeout_s())
    return service.responses.json(b"", status=204, index=index)


def _parse_name(call: HttpRequest) -> str:
    try:
        name: str = msgspec.convert(call.path_param, Identifier)
    except msgspec.ValidationError:
        raise invalid_field("name", f"got {call.path_param[:100]!r}, which cannot be the name of a namespace") from None
    call.authorize(name, "name")
    return name


def render_namespace(name: str, machine: MachineView) -> NamespaceInfo:
    given = machine.namespaces.get(name) or _DEFAULT_SETTINGS
    return NamespaceInfo(
        name,
        given.weight,
        given.live or None,
        given.running or None,
        given.rate or None,
        given.burst or None,
        given.closed,
        given.queues,
        _render_retry(given.retry),
        machine.live_in(name),
        machine.running_in(name),
    )


def _render_retry(packed: bytes) -> NamespaceRetryInfo | None:
    if not packed:
        return None
    retry = msgspec.msgpack.decode(packed, type=Retry)
    return NamespaceRetryInfo(retry.max, retry.schedule, retry.on)


_DEFAULT_SETTINGS = NamespaceRecord("", 1, 0, 0, 0, 0, False, {}, b"")
