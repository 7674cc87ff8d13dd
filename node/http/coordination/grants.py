"""What a holder does with what it has, and what an operator does to a holder.

Law: only the owner lets go or proclaims, under the fence it was given; who breaks a lock is remembered with it.
"""

from aiohttp import web

from quorate.consensus.protocol.commands import (
    CloseClientSession,
    Command,
    Done,
    ForceRelease,
    Proclaim,
    Release,
    Withdraw,
)
from quorate.consensus.protocol.commands.coordination import PrimitiveKind
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import ProblemError, invalid_field, problem_from_outcome
from quorate.node.http.coordination.acquire import encode_value
from quorate.node.http.coordination.owners import ResolvedOwner, parse_address, resolve_owner
from quorate.node.http.coordination.sessions import expires_in, no_session
from quorate.node.http.request import HttpRequest
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.task_info import encode
from quorate.node.wire.lock_model import (
    BreakRequest,
    GrantInfo,
    ProclaimRequest,
    ReleaseRequest,
    RenewRequest,
    RevokedFencesInfo,
)


async def renew(kind: PrimitiveKind, service: HttpService, call: HttpRequest) -> web.StreamResponse:
    """The session, with all that hangs on it; refused if the grant is not among that any more."""
    address = parse_address(call, kind, call.query("namespace"))
    asked = decode(await call.json_body(), RenewRequest)
    party = await resolve_owner(service, call, asked)
    index = await service.gateway.renew_session(party.session, call.timeout_s())
    coordination = service.peer.machine.coordination
    session = coordination.sessions.get(party.session)
    if session is None:
        raise no_session(party.session)
    held = [
        place
        for place in coordination.holders(address)
        if place.party == (party.session, party.name) and asked.fence in (None, place.fence)
    ]
    if not held:
        which = "" if asked.fence is None else f" with fence {asked.fence}"
        raise ProblemError(
            409, "not_held", f"{kind} {address[2]!r} is not held by you{which} (any more)", field="fence"
        )
    place = held[0]
    expires_in_s = expires_in(service, session, held)
    told = GrantInfo(address[2], place.fence, {address[2]: place.fence}, party.session, party.name, expires_in_s)
    return service.responses.json(encode(told), index=index)


async def release(kind: PrimitiveKind, service: HttpService, call: HttpRequest) -> web.StreamResponse:
    """With a fence what was granted under it; without, the request is taken back, whether it waits or was granted."""
    _, namespace, name = parse_address(call, kind, call.query("namespace"))
    asked = decode(await call.json_body(), ReleaseRequest)
    party = await resolve_owner(service, call, asked)
    command: Command
    if asked.fence is None:
        names = (name, *asked.also)
        command = Withdraw(kind, namespace, names, party.session, party.name, asked.key or "")
    elif asked.also:
        raise invalid_field("also", "locks taken together are released one by one, each under its fence")
    else:
        command = Release(kind, namespace, name, party.session, party.name, asked.fence, asked.key or "")
    return await _propose_release(service, call, party, command)


async def _propose_release(
    service: HttpService, call: HttpRequest, party: ResolvedOwner, command: Command
) -> web.StreamResponse:
    outcome = await service.gateway.try_propose(command, call.timeout_s())
    if not isinstance(outcome, Done):
        raise problem_from_outcome(outcome)
    if isinstance(command, Withdraw) and not command.key and not outcome.value:
        detail = f"{command.kind} {command.names[0]!r} is neither held nor waited for by you"
        raise ProblemError(409, "not_held", detail, field="owner")
    index = service.peer.machine.index
    if party.has_implicit_session and not service.peer.machine.coordination.ticket_count_of(party.session):
        # Nobody waits for this: should it fail, the session ends by itself.
        service.gateway.propose_nowait(CloseClientSession(party.session, only_idle=True), call.timeout_s())
    return service.responses.json(b"", status=204, index=index)


async def proclaim(kind: PrimitiveKind, service: HttpService, call: HttpRequest) -> web.StreamResponse:
    _, namespace, name = parse_address(call, kind, call.query("namespace"))
    asked = decode(await call.json_body(), ProclaimRequest)
    party = await resolve_owner(service, call, asked)
    value = encode_value(asked.value)
    command = Proclaim(kind, namespace, name, party.session, party.name, asked.fence, value)
    index = await service.gateway.propose(command, call.timeout_s())
    return service.responses.json(b"", status=204, index=index)


async def force_release(kind: PrimitiveKind, service: HttpService, call: HttpRequest) -> web.StreamResponse:
    _, namespace, name = parse_address(call, kind, call.query("namespace"))
    asked = decode(await call.optional_json_body(), BreakRequest)
    command = ForceRelease(kind, namespace, name, asked.fence or 0, asked.why, call.principal)
    outcome = await service.gateway.try_propose(command, call.timeout_s())
    if not isinstance(outcome, Done):
        raise problem_from_outcome(outcome)
    told = RevokedFencesInfo([int(fence) for fence in outcome.value])
    return service.responses.json(encode(told), index=service.peer.machine.index)
