"""`/v1/queues`: lists queues with their task counts and pauses."""

from aiohttp import web

from quorate.api import queues as api
from quorate.api.queues import QueueInfo, QueueListInfo
from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.queries.queues import QueueAddress
from quorate.node.http.consistency import prepare_read
from quorate.node.http.fanout.listing import merge_shards
from quorate.node.http.pagination import decode_address_cursor, encode_address_cursor, parse_limit
from quorate.node.http.request import HttpRequest, parse_namespace_filter
from quorate.node.http.resources.pauses import render_pause
from quorate.node.http.route import route
from quorate.node.http.serialization import encode, format_hlc
from quorate.node.http.service import HttpService
from quorate.scheduling.model.task import Task


@route(api.LIST)
@merge_shards(api.LIST, "queues")
async def list_queues(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    query = request.query
    namespace = parse_namespace_filter(request)
    limit, after = parse_limit(query.get("limit")), decode_address_cursor(query.get("cursor"))
    index, headers = await prepare_read(service, request, query.get("consistency"))
    machine = service.peer.machine
    found, oldest = machine.queues.addresses(namespace, after, limit + 1), machine.queues.oldest_ready()
    page = [_render_queue(machine, address, oldest.get(address)) for address in found[:limit]]
    cursor = encode_address_cursor(*found[limit - 1]) if len(found) > limit else None
    return service.responses.json(encode(QueueListInfo(page, cursor)), index=index, headers=headers)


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
