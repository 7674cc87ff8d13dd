"""HTTP handlers for barriers and countdown latches. Each use of a barrier or latch is called a generation.

Invariant: arrivals are replicated. A client that repeats its request on another peer with the same idempotency key gets
the outcome of its original arrival, even if the barrier has been reused since.
"""

from typing import Final, NamedTuple

from aiohttp import web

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
    LatchCountDownRequest,
    LatchWaitRequest,
)
from quorate.api.types import MAX_WAIT_S
from quorate.consensus.fsm.records.barriers import BarrierArrival, BarrierGeneration
from quorate.consensus.fsm.records.locks import Address
from quorate.consensus.protocol.commands import Arrive, Command, CreateLatch, Depart, ResolveBarrier
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import ProblemError
from quorate.node.http.consistency import prepare_read
from quorate.node.http.coordination.listing import parse_listing
from quorate.node.http.coordination.owners import authorize_session, parse_address
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route, route_kinds
from quorate.node.http.serialization import encode, format_hlc
from quorate.node.http.service import HttpService
from quorate.scheduling.model.barrier import BarrierKind

MAX_LISTED_ARRIVALS: Final = 100


@route_kinds(api.GET)
async def get_barrier(kind: BarrierKind, service: HttpService, request: HttpRequest) -> web.StreamResponse:
    """Respond with the state of a barrier or latch. An unused name is reported as idle."""
    address = parse_address(request, kind)
    index, headers = await prepare_read(service, request, request.query.get("consistency"))
    return service.responses.json(
        encode(_render_barrier(service, address, MAX_LISTED_ARRIVALS)), index=index, headers=headers
    )


@route_kinds(api.LIST)
async def list_barriers(kind: BarrierKind, service: HttpService, request: HttpRequest) -> web.StreamResponse:
    listing = parse_listing(request)
    index, headers = await prepare_read(service, request, request.query.get("consistency"))
    addresses, cursor = listing.select(service.peer.machine.coordination.barrier_addresses, kind)
    page = [_render_barrier(service, address, 0) for address in addresses]
    return service.responses.json(encode(BarrierListInfo(page, cursor)), index=index, headers=headers)


def _render_barrier(service: HttpService, address: Address, max_arrivals: int) -> BarrierInfo:
    machine = service.peer.machine
    current = machine.coordination.current_generation(address)
    if current is None:
        return BarrierInfo(address[1], address[2])
    return BarrierInfo(
        address[1],
        address[2],
        current.number,
        _display_state(current),
        current.present,
        current.parties,
        current.on_death,
        current.style,
        max(0, current.until - service.peer.replica.cluster_time.elapsed()) / 1000,
        [_render_arrival(arrival) for arrival in machine.coordination.arrivals(current.number, max_arrivals)],
    )


def _display_state(current: BarrierGeneration) -> str:
    return "leaving" if current.entry_generation else current.state


def _render_arrival(arrival: BarrierArrival) -> ArrivalInfo:
    return ArrivalInfo(
        arrival.party, arrival.lease or None, format_hlc(arrival.since), arrival.principal, arrival.is_lost
    )


class _GenerationStatus(NamedTuple):
    number: int
    state: str
    detail: str


@route(api.ARRIVE)
async def arrive(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    _, namespace, name = parse_address(request, "barrier")
    body = decode(await request.json_body(), BarrierArriveRequest)
    if body.session is not None:
        await authorize_session(service, request, body.session)
    command = Arrive(
        "barrier",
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
async def leave(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    _, namespace, name = parse_address(request, "barrier")
    body = decode(await request.json_body(), BarrierLeaveRequest)
    command = Depart(namespace, name, body.party, _arrival_key(service, request), _to_ms(body.timeout))
    return await _propose_and_wait(service, request, command, body.timeout)


@route(api.COUNT_DOWN)
async def count_down(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    """Count a latch down without waiting for it to open."""
    _, namespace, name = parse_address(request, "latch")
    body = decode(await request.json_body(), LatchCountDownRequest)
    key = _arrival_key(service, request)
    ttl_ms, retention_ms = _to_ms(body.ttl), _to_ms(body.retention)
    party = body.party or key
    command = Arrive(
        "latch", namespace, name, party, key, "", body.count, ttl_ms, "shrink", "once", retention_ms, request.principal
    )
    return _respond(service, name, await _propose(service, request, command), body.count, is_waiting=False)


@route(api.WAIT_LATCH)
async def wait_for_latch(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    _, namespace, name = parse_address(request, "latch")
    body = decode(await request.json_body(), LatchWaitRequest)
    command = CreateLatch(namespace, name, body.count, _to_ms(body.ttl), _to_ms(body.retention), request.principal)
    return await _propose_and_wait(service, request, command, body.timeout)


@route_kinds(api.RELEASE)
async def release(kind: BarrierKind, service: HttpService, request: HttpRequest) -> web.StreamResponse:
    _, namespace, name = parse_address(request, kind)
    body = decode(await request.optional_json_body(), BarrierReleaseRequest)
    command = ResolveBarrier(kind, namespace, name, body.outcome, body.reason, request.principal)
    outcome = await service.gateway.commit(command, request.timeout_s())
    info = BarrierReleaseInfo(int(outcome.value[0]))
    return service.responses.json(encode(info), index=service.peer.machine.index)


def _arrival_key(service: HttpService, request: HttpRequest) -> str:
    """Return the idempotency key, or a new ID so that a request without a key counts as a separate arrival."""
    return request.idempotency_key() or str(service.peer.new_id())


def _to_ms(seconds: float) -> int:
    return round(seconds * 1000)


async def _propose(service: HttpService, request: HttpRequest, command: Command) -> _GenerationStatus:
    outcome = await service.gateway.commit(command, request.timeout_s())
    number, state, detail = outcome.value
    return _GenerationStatus(int(number), state, detail)


async def _propose_and_wait(
    service: HttpService, request: HttpRequest, command: Arrive | Depart | CreateLatch, timeout_s: float
) -> web.StreamResponse:
    """Commit an operation on a barrier or latch, such as an arrival, and wait for the other parties.

    The wait ends when the barrier or latch releases its waiters or fails, or after the time given in `Prefer: wait`.
    """
    generation = await _propose(service, request, command)
    parties = 0 if isinstance(command, Depart) else command.parties
    if generation.state == "open":
        wait_s = request.preferred_wait_s()
        if not request.applied_preference:
            wait_s = timeout_s + request.timeout_s()  # Allow extra time for the timeout to be committed.
        wait_s = request.clamp_wait_s(min(wait_s, MAX_WAIT_S))
        result = await service.waiters.wait_for_result(generation.number, wait_s)
        if result is not None:
            generation = _GenerationStatus(generation.number, result.kind, result.detail)
    headers = {"Preference-Applied": request.applied_preference} if request.applied_preference else None
    return _respond(service, command.name, generation, parties, is_waiting=True, headers=headers)


def _respond(
    service: HttpService,
    name: str,
    generation: _GenerationStatus,
    parties: int,
    *,
    is_waiting: bool,
    headers: dict[str, str] | None = None,
) -> web.Response:
    """Respond with the status of the barrier or latch. Raise `ProblemError` (409) if it broke or timed out."""
    if generation.state not in ("passed", "open"):
        raise ProblemError(409, generation.state, f"barrier or latch {name!r} failed: {generation.detail}")
    record = service.peer.machine.coordination.generation(generation.number)
    present, parties = (parties, parties) if record is None else (record.present, record.parties)
    info = GenerationInfo(name, generation.number, generation.state, present, parties, generation.detail)
    status = 202 if generation.state == "open" and is_waiting else 200
    return service.responses.json(encode(info), status=status, index=service.peer.machine.index, headers=headers)
