"""HTTP handlers for barriers. Each use of a barrier is called a generation.

Invariant: arrivals are replicated. A client that repeats its request on another peer with the same idempotency key gets
the outcome of its original arrival, even if the barrier has been reused since.
"""

from typing import Final

from quorate.api import barriers as api
from quorate.api.barriers import (
    ArrivalInfo,
    BarrierArriveRequest,
    BarrierInfo,
    BarrierLeaveRequest,
    BarrierListInfo,
    BarrierReleaseInfo,
    BarrierReleaseRequest,
    GenerationInfo,
)
from quorate.api.parameters import ListingQuery
from quorate.consensus.fsm.records.coordination import BarrierArrival, PrimitiveKey
from quorate.consensus.protocol.commands import Arrive, Depart, Done, ResolveBarrier
from quorate.node.admission.errors import ProblemError, problem_from_outcome
from quorate.node.http.coordination.owners import authorize_session, parse_address, select_page
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import copy_fields, format_hlc
from quorate.node.http.service import HttpService

MAX_LISTED_ARRIVALS: Final = 100


@route(api.GET)
async def get_barrier(service: HttpService, request: HttpRequest) -> BarrierInfo:
    """Respond with the state of a barrier. An unused name is reported as idle."""
    return _render_barrier(service, parse_address(request, "barrier"), MAX_LISTED_ARRIVALS)


@route(api.LIST)
async def list_barriers(service: HttpService, _request: HttpRequest, query: ListingQuery) -> BarrierListInfo:
    addresses, cursor = select_page(query, service.peer.machine.coordination.addresses, "barrier")
    page = [_render_barrier(service, address, 0) for address in addresses]
    return BarrierListInfo(page, cursor)


def _render_barrier(service: HttpService, address: PrimitiveKey, max_arrivals: int) -> BarrierInfo:
    machine = service.peer.machine
    current = machine.coordination.current_generation(address[1], address[2])
    if current is None:
        return BarrierInfo(address[1], address[2])
    return copy_fields(
        BarrierInfo,
        current,
        generation=current.number,
        state="leaving" if current.entry_generation else current.state,
        ends_in=service.seconds_until(current.until),
        arrivals=[_render_arrival(arrival) for arrival in machine.coordination.arrivals(current.number, max_arrivals)],
    )


def _render_arrival(arrival: BarrierArrival) -> ArrivalInfo:
    return copy_fields(ArrivalInfo, arrival, session=arrival.lease or None, since=format_hlc(arrival.since))


@route(api.ARRIVE)
async def arrive(service: HttpService, request: HttpRequest, body: BarrierArriveRequest) -> GenerationInfo:
    _, namespace, name = parse_address(request, "barrier")
    if body.session is not None:
        await authorize_session(service, request, body.session)
    command = Arrive(
        namespace,
        name,
        body.party,
        _arrival_key(service, request),
        body.session or "",
        body.parties,
        _to_ms(body.timeout),
        body.on_death,
        body.style,
        _to_ms(body.retention),
        request.principal,
    )
    return await _propose_and_wait(service, request, command, body.timeout)


@route(api.LEAVE)
async def leave(service: HttpService, request: HttpRequest, body: BarrierLeaveRequest) -> GenerationInfo:
    _, namespace, name = parse_address(request, "barrier")
    command = Depart(namespace, name, body.party, _arrival_key(service, request), _to_ms(body.timeout))
    return await _propose_and_wait(service, request, command, body.timeout)


@route(api.RELEASE)
async def release(service: HttpService, request: HttpRequest, body: BarrierReleaseRequest) -> BarrierReleaseInfo:
    _, namespace, name = parse_address(request, "barrier")
    command = ResolveBarrier(namespace, name, body.outcome, body.reason, request.principal)
    value = await service.gateway.propose(command, request.timeout_s())
    return BarrierReleaseInfo(int(value[0]))


def _arrival_key(service: HttpService, request: HttpRequest) -> str:
    """Return the idempotency key, or a new ID so that a request without a key counts as a separate arrival."""
    return request.idempotency_key() or str(service.peer.new_id())


def _to_ms(seconds: float) -> int:
    return round(seconds * 1000)


async def _propose_and_wait(
    service: HttpService, request: HttpRequest, command: Arrive | Depart, timeout_s: float
) -> GenerationInfo:
    """Commit an operation on a barrier, such as an arrival, and wait for the other parties.

    The wait ends when the barrier releases its waiters or fails, or after the time given in `Prefer: wait`.
    """
    outcome = await service.gateway.try_propose(command, request.timeout_s())
    if not isinstance(outcome, Done):
        raise problem_from_outcome(outcome)
    number = int(outcome.value[0])
    state = outcome.value[1]
    detail = str(outcome.detail)
    if state == "open":
        result = await service.waiters.wait_for_result(number, request.queue_wait_s(timeout_s))
        if result is not None:
            state = result.kind
            detail = result.detail
    if state not in ("passed", "open"):
        raise ProblemError(409, state, f"barrier {command.name!r} failed: {detail}")
    record = service.peer.machine.coordination.generations.get(number)
    parties = 0 if isinstance(command, Depart) else command.parties
    present, parties = (parties, parties) if record is None else (record.present, record.parties)
    request.status = 202 if state == "open" else 200
    return GenerationInfo(command.name, number, state, present, parties, detail)
