"""`/v1/sessions`: opens, renews and closes client sessions.

Invariant: a client holds its locks only while its session is live. The client measures the TTL from before it sent the
request and subtracts 5% for clock drift, so it gives up before the cluster expires the session.
"""

from collections.abc import Sequence
from http import HTTPStatus
from typing import Final

from quorate.api import sessions as api
from quorate.api.sessions import AcquisitionInfo, SessionDetailInfo, SessionInfo, SessionRequest
from quorate.consensus.fsm.records.coordination import ClientSession, LockTicket
from quorate.consensus.protocol.commands import CloseClientSession, OpenClientSession, Unknown
from quorate.node.admission.errors import ProblemError, ignore_problem, problem_from_outcome
from quorate.node.http.coordination.owners import authorize_session, derive_session_id, no_session
from quorate.node.http.request import HttpRequest, make_idempotent
from quorate.node.http.route import route
from quorate.node.http.serialization import copy_fields
from quorate.node.http.service import HttpService

MAX_LISTED_ACQUISITIONS: Final = 1_000


@route(api.OPEN)
async def open_session(service: HttpService, request: HttpRequest, body: SessionRequest) -> SessionInfo:
    """Open a session. Repeating an idempotency key renews the same session, or fails with 404 if it has ended.

    A delayed duplicate request must not reopen an expired session. If it did, the client's next renewal would succeed,
    and the client would never learn that it had lost its locks.
    """
    key = request.idempotency_key()
    session = await derive_session_id(service, request, "key", key) if key else str(service.peer.new_id())
    renew_ms = round((body.renew_interval or 0) * 1000)
    command = OpenClientSession(session, round(body.ttl * 1000), body.label, request.principal, renew_ms)
    deadline = service.peer.now() + request.timeout_s()
    await service.gateway.propose(make_idempotent(request, command), request.timeout_s())
    if key:
        await _renew_after_open(service, session, deadline)
    request.response_headers["Location"] = f"/v1/sessions/{session}"
    return _render_session(service, session)


async def _renew_after_open(service: HttpService, session: str, deadline: float) -> None:
    """Renew a session after opening it with an idempotency key, to confirm that it has not expired.

    If the cluster does not confirm the renewal, the client gets "outcome unknown". A rejection would wrongly imply that
    no session was created.
    """
    try:
        await service.gateway.renew_session(session, max(0.0, deadline - service.peer.now()))
    except ProblemError as problem:
        if problem.status == HTTPStatus.NOT_FOUND:
            raise
        raise problem_from_outcome(
            Unknown("the session was created, but its first keepalive timed out; retry with the same idempotency key")
        ) from problem


@route(api.GET)
async def get_session(service: HttpService, request: HttpRequest) -> SessionDetailInfo:
    session = await authorize_session(service, request, request.path_param)
    info = _render_session(service, session)
    acquisitions = [
        AcquisitionInfo(ticket.kind, ticket.namespace, ticket.name, ticket.owner, ticket.fence or None, ticket.keys)
        for ticket in service.peer.machine.coordination.held_by(session, MAX_LISTED_ACQUISITIONS)
    ]
    return copy_fields(SessionDetailInfo, info, acquisitions=acquisitions)


@route(api.RENEW)
async def renew_session(service: HttpService, request: HttpRequest) -> SessionInfo:
    session = await authorize_session(service, request, request.path_param)
    await service.gateway.renew_session(session, request.timeout_s())
    return _render_session(service, session)


@route(api.CLOSE)
async def close_session(service: HttpService, request: HttpRequest) -> None:
    """Close a session and release everything that it holds. Closing an unknown session succeeds."""
    with ignore_problem("no_session"):
        session = await authorize_session(service, request, request.path_param)
        await service.gateway.propose(CloseClientSession(session), request.timeout_s())


def _render_session(service: HttpService, session: str) -> SessionInfo:
    coordination = service.peer.machine.coordination
    record = coordination.sessions.get(session)
    if record is None or record.state != "live":
        raise no_session(session)
    count = coordination.ticket_count_of(session)
    revoked = [key for ticket in coordination.revoked_from(session) for key in ticket.keys]
    return SessionInfo(session, record.ttl_ms / 1000, record.label, expires_in(service, record), count, revoked)


def expires_in(service: HttpService, session: ClientSession, held: Sequence[LockTicket] = ()) -> float:
    """Return the seconds until the session expires or, if sooner, a lock in `held` reaches its maximum hold time."""
    if any(ticket.is_revoked for ticket in held):
        return 0.0
    holds = [ticket.until for ticket in held if ticket.hold_ms]
    return service.seconds_until(min([service.peer.replica.renewals.expires_at(session), *holds]))
