"""`/v1/namespaces` and `/v1/queues`: manages the weights, quotas and retry policies of namespaces, and lists queues.

`PUT` replaces all settings. A namespace without settings is usable, with weight 1 and no quotas.
"""

import msgspec

from quorate.api import namespaces as api
from quorate.api.namespaces import NamespaceInfo, NamespaceListInfo, NamespaceRequest, QueueInfo, QueueListInfo
from quorate.api.parameters import FilteredPageQuery, PageQuery
from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.queries.tasks import QueueAddress
from quorate.consensus.fsm.records.resources import NamespaceRecord
from quorate.consensus.protocol.commands import SetNamespace
from quorate.consensus.protocol.levels import pack
from quorate.node.admission.errors import invalid_field
from quorate.node.http.cross_shard.listing import merge_shards
from quorate.node.http.parameters import decode_address_cursor, encode_address_cursor
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import copy_fields, format_hlc
from quorate.node.http.service import HttpService
from quorate.node.http.task_info import render_pause, render_retry
from quorate.scheduling.model.task import Retry, Task


@route(api.LIST, merge_shards("namespaces"))
async def list_namespaces(service: HttpService, request: HttpRequest, query: PageQuery) -> NamespaceListInfo:
    limit = query.limit
    machine = service.peer.machine
    names = sorted({*machine.namespaces, *machine.live_namespaces})
    names = [n for n in names if n > (query.cursor or "") and request.caller.allows("read", n)]
    info = [render_namespace(name, machine) for name in names[:limit]]
    cursor = names[limit - 1] if len(names) > limit else None
    return NamespaceListInfo(info, cursor)


@route(api.GET)
async def get_namespace(service: HttpService, request: HttpRequest) -> NamespaceInfo:
    return render_namespace(_authorize_name(request), service.peer.machine)


@route(api.PUT)
async def put_namespace(service: HttpService, request: HttpRequest, body: NamespaceRequest) -> NamespaceInfo:
    name = _authorize_name(request)
    if body.burst is not None and body.rate is None:
        raise invalid_field(
            "burst", f"the rate limit has `burst` {body.burst} without a rate; set `rate` or remove `burst`"
        )
    command = SetNamespace(
        name,
        body.weight,
        body.live or 0,
        body.running or 0,
        body.rate or 0,
        body.burst or 0,
        body.closed,
        body.queues,
        b"" if body.retry is None else pack(body.retry),
        body.blob_bytes or 0,
    )
    await service.gateway.propose(command, request.timeout_s())
    return render_namespace(name, service.peer.machine)


@route(api.RESET)
async def delete_namespace(service: HttpService, request: HttpRequest) -> None:
    """Reset the namespace's settings. This also succeeds if it has none."""
    await service.gateway.propose(SetNamespace(_authorize_name(request)), request.timeout_s())


def _authorize_name(request: HttpRequest) -> str:
    name = request.path_param
    request.authorize(name, "name")
    return name


def render_namespace(name: str, machine: StateMachine) -> NamespaceInfo:
    settings = machine.namespaces.get(name) or NamespaceRecord(name, 1, 0, 0, 0, 0, False, {}, b"")
    quotas = {quota: getattr(settings, quota) or None for quota in ("live", "running", "rate", "burst", "blob_bytes")}
    return copy_fields(
        NamespaceInfo,
        settings,
        **quotas,
        retry=render_retry(msgspec.msgpack.decode(settings.retry, type=Retry)) if settings.retry else None,
        live_now=machine.live_in(name),
        running_now=machine.running_in(name),
        blob_bytes_now=machine.blobs.size_in(name),
    )


@route(api.LIST_QUEUES, merge_shards("queues"))
async def list_queues(service: HttpService, _request: HttpRequest, query: FilteredPageQuery) -> QueueListInfo:
    limit = query.limit
    after = decode_address_cursor(query.cursor)
    machine = service.peer.machine
    found = machine.queues.addresses(query.namespace, after, limit + 1)
    oldest = machine.queues.oldest_ready()
    page = [_render_queue(machine, address, oldest.get(address)) for address in found[:limit]]
    cursor = encode_address_cursor(*found[limit - 1]) if len(found) > limit else None
    return QueueListInfo(page, cursor)


def _render_queue(machine: StateMachine, address: QueueAddress, oldest: Task | None) -> QueueInfo:
    namespace, name = address
    pause = machine.pauses.get(("queue", f"{namespace}/{name}"))
    wider_pause = machine.pauses.get(("cluster", "")) or machine.pauses.get(("namespace", namespace))
    return QueueInfo(
        namespace=namespace,
        name=name,
        counts={str(state): count for state, count in machine.queues.counts(address).items()},
        oldest_ready_task=None if oldest is None else oldest.id,
        oldest_ready_at=None if oldest is None else format_hlc(oldest.ready_stamp),
        pause=None if pause is None else render_pause(pause),
        paused_with=None if wider_pause is None else wider_pause.kind,
    )
