"""HTTP handlers that show, renew, release, update and revoke locks, semaphores and other coordination primitives.

Invariant: only the holder can release a lock or update the value that it publishes, and a request with an outdated
fencing token is rejected. When an operator forces a release, the operator's principal is recorded.
"""

from typing import Final

import msgspec

from quorate.api import locks as api
from quorate.api.locks import (
    BreakInfo,
    ForceReleaseRequest,
    GrantInfo,
    HolderInfo,
    PrimitiveInfo,
    PrimitiveListInfo,
    ProclaimRequest,
    ReleaseRequest,
    RenewRequest,
    RevokedFencesInfo,
)
from quorate.consensus.fsm.queries.coordination import CoordinationQueries
from quorate.consensus.fsm.records.coordination import LockTicket, PrimitiveKey
from quorate.consensus.protocol.commands import (
    CloseClientSession,
    Command,
    ForceRelease,
    Proclaim,
    Release,
    Withdraw,
)
from quorate.consensus.protocol.commands.coordination import MEMBERS_MAX, UNLIMITED
from quorate.node.admission.errors import ProblemError, invalid_field
from quorate.node.admission.locks import encode_value
from quorate.node.http.coordination.owners import no_session, parse_address, resolve_owner, select_page
from quorate.node.http.coordination.sessions import expires_in
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import copy_fields, format_hlc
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


def _render_primitive(service: HttpService, address: PrimitiveKey, max_holders: int, max_waiters: int) -> PrimitiveInfo:
    coordination = service.peer.machine.coordination
    record = coordination.primitives.get(address)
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
        service.seconds_until(delay_until),
        None if broken is None else copy_fields(BreakInfo, broken, at=format_hlc(broken.stamp)),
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


@route(api.RENEW)
@route(api.RENEW_ELECTION)
async def renew(service: HttpService, request: HttpRequest, query: api.LockQuery, body: RenewRequest) -> GrantInfo:
    """Renew the session of a lock's holder. Fail with 409 if the session no longer holds the lock."""
    address = parse_address(request, query.kind)
    owner = await resolve_owner(service, request, body)
    await service.gateway.renew_session(owner.session, request.timeout_s())
    coordination = service.peer.machine.coordination
    session = coordination.sessions.get(owner.session)
    if session is None:
        raise no_session(owner.session)
    held = [
        ticket
        for ticket in coordination.holders(address)
        if ticket.party == (owner.session, owner.name) and body.fence in (None, ticket.fence) and not ticket.is_revoked
    ]
    if not held:
        fence_text = "" if body.fence is None else f" with fence {body.fence}"
        raise ProblemError(
            409, "not_held", f"{query.kind} {address[2]!r} is not held by this owner{fence_text}", field="fence"
        )
    ticket = held[0]
    expires_in_s = expires_in(service, session, held)
    return GrantInfo(address[2], ticket.fence, {address[2]: ticket.fence}, owner.session, owner.name, expires_in_s)


@route(api.RELEASE)
@route(api.RESIGN)
async def release(service: HttpService, request: HttpRequest, query: api.LockQuery, body: ReleaseRequest) -> None:
    """Release the lock that is held with the given fencing token.

    Without a token, release the lock if the caller holds it, or remove the caller from its wait queue.
    """
    _, namespace, name = parse_address(request, query.kind)
    owner = await resolve_owner(service, request, body)
    command: Command
    if body.fence is None:
        names = (name, *body.also)
        command = Withdraw(query.kind, namespace, names, owner.session, owner.name, body.key or "")
    elif body.also:
        raise invalid_field(
            "also",
            "`also` (further locks to release) cannot be combined with `fence`; release each lock "
            "separately with its own fencing token",
        )
    else:
        command = Release(query.kind, namespace, name, owner.session, owner.name, body.fence, body.key or "")
    value = await service.gateway.propose(command, request.timeout_s())
    if isinstance(command, Withdraw) and not command.key and not value:
        detail = f"there is nothing to release: this owner neither holds nor waits for {query.kind} {name!r}"
        raise ProblemError(409, "not_held", detail, field="owner")
    if owner.has_implicit_session and not service.peer.machine.coordination.ticket_count_of(owner.session):
        # Best effort: if this fails, the idle session expires.
        close = CloseClientSession(owner.session, only_idle=True)
        service.peer.propose(close, service.peer.now() + request.timeout_s(), lambda _outcome, _index: None)
        service.gateway.wake()


@route(api.PROCLAIM)
@route(api.PROCLAIM_ELECTION)
async def proclaim(service: HttpService, request: HttpRequest, query: api.ProclaimQuery, body: ProclaimRequest) -> None:
    _, namespace, name = parse_address(request, query.kind)
    owner = await resolve_owner(service, request, body)
    value = encode_value(body.value)
    command = Proclaim(query.kind, namespace, name, owner.session, owner.name, body.fence, value)
    await service.gateway.propose(command, request.timeout_s())


@route(api.FORCE_RELEASE)
@route(api.FORCE_RELEASE_ELECTION)
async def force_release(
    service: HttpService, request: HttpRequest, query: api.LockQuery, body: ForceReleaseRequest
) -> RevokedFencesInfo:
    _, namespace, name = parse_address(request, query.kind)
    command = ForceRelease(query.kind, namespace, name, body.fence or 0, body.reason, request.principal, body.immediate)
    value = await service.gateway.propose(command, request.timeout_s())
    return RevokedFencesInfo([int(fence) for fence in value])
