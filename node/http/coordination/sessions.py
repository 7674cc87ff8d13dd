"""`/v1/sessions`: the life signs of outside clients.

Law: what a client holds, it holds as long as its session lives. Trust in it is counted by the client's own clock from
before it asked, less 5 %: the cluster counts from later.
"""

from collections.abc import Sequence
from http import HTTPStatus
from typing import Final

from aiohttp import web

from quorate.consensus.fsm.records.locks import ClientSession, LockTicket
from quorate.consensus.protocol.commands import CloseClientSession, OpenClientSession, Unknown
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import ProblemError, problem_from_outcome
from quorate.node.http.coordination.owners import keyed_session_id, resolve_session
from quorate.node.http.request import HttpRequest, make_idempotent
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.get import prepare_read
from quorate.node.http.tasks.task_info import encode
from quorate.node.wire.lock_model import AcquisitionInfo, SessionDetailInfo, SessionInfo, SessionRequest
from quorate.node.wire.model import EmptyRequest

MAX_LISTED_ACQUISITIONS: Final = 1_000


async def open_session(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    """The same Idempotency-Key is the same session, renewed; 404 once it has ended.

    A copy that reaches the log late must not open it again: the next renewal would be done, and its client would trust
    locks that others hold by then.
    """
    call.query()
    asked = decode(await call.json_body(), SessionRequest)
    key = call.idempotency_key()
    session = keyed_session_id(call.principal, key) if key else str(service.peer.new_id())
    command = OpenClientSession(session, round(asked.ttl * 1000), asked.label, call.principal)
    deadline = service.peer.now() + call.timeout_s()
    index = await service.gateway.propose(make_idempotent(call, command), call.timeout_s())
    if key:
        index = await _renew_after_open(service, session, deadline)
    headers = {"Location": f"/v1/sessions/{session}"}
    return service.responses.json(encode(_render_session(service, session)), status=201, index=index, headers=headers)


async def _renew_after_open(service: HttpService, session: str, deadline: float) -> int:
    """It has been opened, so no answer may say that nothing was done."""
    try:
        return await service.gateway.renew_session(session, max(0.0, deadline - service.peer.now()))
    except ProblemError as problem:
        if problem.status == HTTPStatus.NOT_FOUND:
            raise
        raise problem_from_outcome(Unknown("the session is open, but could not be renewed in time")) from problem


async def get_session(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("consistency")
    session = await _session_from_path(service, call)
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    told = _render_session(service, session)
    holds = [
        AcquisitionInfo(place.kind, place.namespace, place.name, place.owner, place.fence or None, place.keys)
        for place in service.peer.machine.coordination.held_by(session, MAX_LISTED_ACQUISITIONS)
    ]
    whole = SessionDetailInfo(told.id, told.ttl, told.label, told.expires_in, told.places, holds)
    return service.responses.json(encode(whole), index=index, headers=headers)


async def renew_session(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    decode(await call.optional_json_body(), EmptyRequest)
    session = await _session_from_path(service, call)
    index = await service.gateway.renew_session(session, call.timeout_s())
    return service.responses.json(encode(_render_session(service, session)), index=index)


async def close_session(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    """Whether or not it was there. All that it holds is free."""
    call.query()
    index = await service.gateway.propose(CloseClientSession(await _session_from_path(service, call)), call.timeout_s())
    return service.responses.json(b"", status=204, index=index)


async def _session_from_path(service: HttpService, call: HttpRequest) -> str:
    return await resolve_session(service, call, call.path_param)


def _render_session(service: HttpService, session: str) -> SessionInfo:
    coordination = service.peer.machine.coordination
    known = coordination.sessions.get(session)
    if known is None or known.state != "live":
        raise no_session(session)
    return SessionInfo(
        session, known.ttl_ms / 1000, known.label, expires_in(service, known), coordination.ticket_count_of(session)
    )


def expires_in(service: HttpService, session: ClientSession, held: Sequence[LockTicket] = ()) -> float:
    """Seconds, unless it is renewed; no longer than each of `held` may be held at all."""
    machine = service.peer.machine
    ends = [machine.coordination.expires_at(session), *[place.until for place in held if place.hold_ms]]
    return max(0, min(ends) - machine.elapsed) / 1000


def no_session(session: str) -> ProblemError:
    detail = f"there is no session {session} (any more): whatever it held is free"
    return ProblemError(404, "no_session", detail, field="session")
