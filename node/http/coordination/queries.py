"""Handlers that show the holders and waiters of locks, semaphores, elections, memberships and rings."""

from typing import Final

import msgspec

from quorate.api import locks as api
from quorate.api.locks import BreakInfo, HolderInfo, PrimitiveInfo, PrimitiveListInfo
from quorate.consensus.fsm.queries.coordination import CoordinationQueries
from quorate.consensus.fsm.records.coordination import Address, LockTicket
from quorate.consensus.protocol.commands.coordination import MEMBERS_MAX, UNLIMITED
from quorate.node.http.coordination.owners import parse_address, select_page
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import format_hlc
from quorate.node.http.service import HttpService

MAX_LISTED_WAITERS: Final = 100
MAX_LISTED_HOLDERS: Final = MEMBERS_MAX
MAX_HOLDERS_IN_LIST: Final = 10


@route(api.GET)
@route(api.GET_ELECTION)
async def get_primitive(service: HttpService, request: HttpRequest, query: api.LockReadQuery) -> PrimitiveInfo:
    """Respond with the holders and waiters of a lock or similar primitive. One that was never used appears free."""
    address = parse_address(request, query.kind)
    return _render_primitive(service, address, MAX_LISTED_HOLDERS, MAX_LISTED_WAITERS)


@route(api.LIST)
@route(api.LIST_ELECTIONS)
async def list_primitives(service: HttpService, _request: HttpRequest, query: api.LockListQuery) -> PrimitiveListInfo:
    addresses, cursor = select_page(query, service.peer.machine.coordination.addresses, query.kind)
    page = [_render_primitive(service, address, MAX_HOLDERS_IN_LIST, 0) for address in addresses]
    return PrimitiveListInfo(page, cursor)


def _render_primitive(service: HttpService, address: Address, max_holders: int, max_waiters: int) -> PrimitiveInfo:
    coordination = service.peer.machine.coordination
    record = coordination.primitive(address)
    limit, delay_until, broken = (0, 0, None) if record is None else (record.limit, record.delayed_until, record.broken)
    holders = coordination.holders(address)
    return PrimitiveInfo(
        address[1],
        address[2],
        [_render_holder(coordination, ticket) for ticket in holders[:max_holders]],
        len(holders),
        coordination.waiting_count(address),
        [_render_holder(coordination, ticket) for ticket in coordination.waiting(address, max_waiters)],
        limit if 0 < limit < UNLIMITED else None,
        max(0, delay_until - service.peer.replica.cluster_time.elapsed()) / 1000,
        None
        if broken is None
        else BreakInfo(format_hlc(broken.stamp), broken.principal, broken.reason, broken.owner, broken.fence),
    )


def _render_holder(coordination: CoordinationQueries, ticket: LockTicket) -> HolderInfo:
    session = coordination.sessions.get(ticket.lease)
    return HolderInfo(
        ticket.lease,
        ticket.owner,
        ticket.fence or None,
        ticket.share or None,
        ticket.priority,
        format_hlc(ticket.since),
        ticket.principal,
        msgspec.Raw(ticket.data) if ticket.data else None,
        "" if session is None else session.label,
        ticket.is_revoked,
    )
