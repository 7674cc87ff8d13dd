"""HTTP handlers that renew, release, update and revoke a held lock, semaphore or other coordination primitive.

Invariant: only the holder can release a lock or update the value that it publishes, and a request with an outdated
fencing token is rejected. When an operator forces a release, the operator's principal is recorded.
"""

from quorate.api import locks as api
from quorate.api.locks import (
    ForceReleaseRequest,
    GrantInfo,
    ProclaimRequest,
    ReleaseRequest,
    RenewRequest,
    RevokedFencesInfo,
)
from quorate.consensus.protocol.commands import (
    CloseClientSession,
    Command,
    ForceRelease,
    Proclaim,
    Release,
    Withdraw,
)
from quorate.node.admission.errors import ProblemError, invalid_field
from quorate.node.admission.locks import encode_value
from quorate.node.http.coordination.owners import no_session, parse_address, resolve_owner
from quorate.node.http.coordination.sessions import expires_in
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.service import HttpService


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
            (
                "`also` (further locks to release) cannot be combined with `fence`; release each lock "
                "separately with its own fencing token"
            ),
        )
    else:
        command = Release(query.kind, namespace, name, owner.session, owner.name, body.fence, body.key or "")
    outcome = await service.gateway.commit(command, request.timeout_s())
    if isinstance(command, Withdraw) and not command.key and not outcome.value:
        detail = (
            f"there is nothing to release: this owner neither holds nor waits for {command.kind} {command.names[0]!r}"
        )
        raise ProblemError(409, "not_held", detail, field="owner")
    if owner.has_implicit_session and not service.peer.machine.coordination.ticket_count_of(owner.session):
        # Best effort: if this fails, the idle session expires.
        service.gateway.propose_nowait(CloseClientSession(owner.session, only_idle=True), request.timeout_s())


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
    outcome = await service.gateway.commit(command, request.timeout_s())
    return RevokedFencesInfo([int(fence) for fence in outcome.value])
