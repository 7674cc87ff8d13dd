"""`/v1/queues`: lists queues with their task counts and pauses."""

from quorate.api import queues as api
from quorate.api.parameters import FilteredPageQuery
from quorate.api.queues import QueueInfo, QueueListInfo
from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.queries.queues import QueueAddress
from quorate.node.http.fanout.listing import merge_shards
from quorate.node.http.parameters import decode_address_cursor, encode_address_cursor
from quorate.node.http.request import HttpRequest
from quorate.node.http.resources.pauses import render_pause
from quorate.node.http.route import route
from quorate.node.http.serialization import format_hlc
from quorate.node.http.service import HttpService
from quorate.scheduling.model.task import Task


@route(api.LIST, merge_shards("queues"))
async def list_queues(service: HttpService, _request: HttpRequest, query: FilteredPageQuery) -> QueueListInfo:
    limit, after = query.limit, decode_address_cursor(query.cursor)
    machine = service.peer.machine
    found, oldest = machine.queues.addresses(query.namespace, after, limit + 1), machine.queues.oldest_ready()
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
