"""`/v1/sessions`: the life signs of outside clients.

Law: what a client holds, it holds as long as its session lives. Trust in it is counted by the client's own clock from
before it asked, less 5 %: the cluster counts from later.
"""

from collections.abc import Sequence
from http import HTTPStatus
from typing import Final

from aiohttp import web

from quorate.consensus.commands import BeginSession, EndSession, Unknown
from quorate.consensus.machine.coordination.records import ClientSession, Place
from quorate.node.http.call import Call
from quorate.node.http.coordination.model import (
    SessionAsked,
    SessionPlaceTold,
    SessionTold,
    SessionWholeTold,
)
from quorate.node.http.coordination.parties import keyed_session, session_named
from quorate.node.http.decode import decode
from quorate.node.http.model import NothingAsked
from quorate.node.http.once import once
from quorate.node.http.problems import Problem, from_outcome
from quorate.node.http.reading import read_point
from quorate.node.http.service import Service
from quorate.node.http.told import encode

HOLDS_TOLD: Final = 1_000


async def open_session(service: Service, call: Call) -> web.StreamResponse:
    """The same Idempotency-Key is the same session, renewed; 404 once it has ended.

    A copy that reaches the log late must not open it again: the next renewal would be done, and its client would trust
    locks that others hold by then.
    """
    call.query()
    asked = decode(await call.json_body(), SessionAsked)
    key = call.idempotency_key()
    session = keyed_session(call.principal, key) if key else str(service.peer.new_id())
    command = BeginSession(session, round(asked.ttl * 1000), asked.label, call.principal)
    deadline = service.peer.now() + call.timeout_s()
    index = await service.asking.call(once(call, command), call.timeout_s())
    if key:
        index = await _renewed(service, session, deadline)
    headers = {"Location": f"/v1/sessions/{session}"}
    return service.answers.json(encode(_told(service, session)), status=201, index=index, headers=headers)


async def _renewed(service: Service, session: str, deadline: float) -> int:
    """It has been opened, so no answer may say that nothing was done."""
    try:
        return await service.asking.renew(session, max(0.0, deadline - service.peer.now()))
    except Problem as problem:
        if problem.status == HTTPStatus.NOT_FOUND:
            raise
        raise from_outcome(Unknown("the session is open, but could not be renewed in time")) from problem


async def get_session(service: Service, call: Call) -> web.StreamResponse:
    asked = call.query("consistency")
    session = await _own(service, call)
    index, headers = await read_point(service, call, asked.get("consistency"))
    told = _told(service, session)
    holds = [
        SessionPlaceTold(place.kind, place.namespace, place.name, place.owner, place.fence or None, place.keys)
        for place in service.peer.machine.coordination.held_by(session, HOLDS_TOLD)
    ]
    whole = SessionWholeTold(told.id, told.ttl, told.label, told.expires_in, told.places, holds)
    return service.answers.json(encode(whole), index=index, headers=headers)


async def renew_session(service: Service, call: Call) -> web.StreamResponse:
    call.query()
    decode(await call.optional_json_body(), NothingAsked)
    session = await _own(service, call)
    index = await service.asking.renew(session, call.timeout_s())
    return service.answers.json(encode(_told(service, session)), index=index)


async def end_session(service: Service, call: Call) -> web.StreamResponse:
    """Whether or not it was there. All that it holds is free."""
    call.query()
    index = await service.asking.call(EndSession(await _own(service, call)), call.timeout_s())
    return service.answers.json(b"", status=204, index=index)


async def _own(service: Service, call: Call) -> str:
    return await session_named(service, call, call.argument)


def _told(service: Service, session: str) -> SessionTold:
    coordination = service.peer.machine.coordination
    known = coordination.sessions.get(session)
    if known is None or known.state != "live":
        raise no_session(session)
    return SessionTold(
        session, known.ttl_ms / 1000, known.label, expires_in(service, known), coordination.place_count_of(session)
    )


def expires_in(service: Service, session: ClientSession, held: Sequence[Place] = ()) -> float:
    """Seconds, unless it is renewed; no longer than each of `held` may be held at all."""
    machine = service.peer.machine
    ends = [machine.coordination.ends_at(session), *[place.until for place in held if place.hold_ms]]
    return max(0, min(ends) - machine.elapsed) / 1000


def no_session(session: str) -> Problem:
    detail = f"there is no session {session} (any more): whatever it held is free"
    return Problem(404, "no_session", detail, field="session")
