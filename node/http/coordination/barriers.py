"""Who is at a barrier, and how far a latch has been counted down.

Arriving at a barrier, counting a latch down, and waiting for the others.

Law: that a party is there stands in the log. Whoever loses his peer while he waits asks another under the same key, and
is told how the same round ended.
"""

from itertools import islice
from typing import Final, NamedTuple

from aiohttp import web

from quorate.consensus.fsm.records.barriers import BarrierArrival, BarrierGeneration
from quorate.consensus.fsm.records.locks import Address
from quorate.consensus.protocol.commands import Arrive, Command, CreateLatch, Depart, Done, ResolveBarrier
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import ProblemError, problem_from_outcome
from quorate.node.http.coordination.owners import authorize_session, parse_address, parse_namespace
from quorate.node.http.coordination.queries import decode_name_cursor, encode_name_cursor
from quorate.node.http.request import HttpRequest
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.get import prepare_read
from quorate.node.http.tasks.search import parse_limit
from quorate.node.http.tasks.task_info import encode, format_hlc
from quorate.node.wire.gathering_model import (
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
from quorate.node.wire.model import MAX_WAIT_S
from quorate.scheduling.model.barrier import BarrierKind

MAX_LISTED_ARRIVALS: Final = 100


async def get_barrier(kind: BarrierKind, service: HttpService, call: HttpRequest) -> web.StreamResponse:
    """Also of one where nobody is."""
    asked = call.query("namespace", "consistency")
    address = parse_address(call, kind, asked)
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    return service.responses.json(
        encode(_render_barrier(service, address, MAX_LISTED_ARRIVALS)), index=index, headers=headers
    )


async def list_barriers(kind: BarrierKind, service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("namespace", "prefix", "limit", "cursor", "consistency")
    namespace, prefix = parse_namespace(call, asked), asked.get("prefix", "")
    limit, after = parse_limit(asked.get("limit")), decode_name_cursor(asked.get("cursor"))
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    found = list(islice(service.peer.machine.coordination.barrier_addresses(kind, namespace, prefix, after), limit + 1))
    page = [_render_barrier(service, address, 0) for address in found[:limit]]
    cursor = encode_name_cursor(page[-1].name) if len(found) > limit else None
    return service.responses.json(encode(BarrierListInfo(page, cursor)), index=index, headers=headers)


def _render_barrier(service: HttpService, address: Address, who: int) -> BarrierInfo:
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
        max(0, current.until - machine.elapsed) / 1000,
        [_render_arrival(arrival) for arrival in machine.coordination.arrivals(current.number, who)],
    )


def _display_state(current: BarrierGeneration) -> str:
    return "leaving" if current.entry_generation else current.state


def _render_arrival(arrival: BarrierArrival) -> ArrivalInfo:
    return ArrivalInfo(
        arrival.party, arrival.lease or None, format_hlc(arrival.since), arrival.principal, arrival.is_lost
    )


class _GenerationStatus(NamedTuple):
    """How a round stands."""

    number: int
    state: str
    detail: str


async def arrive(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    _, namespace, name = parse_address(call, "barrier", call.query("namespace"))
    asked = decode(await call.json_body(), BarrierArriveRequest)
    if asked.session is not None:
        await authorize_session(service, call, asked.session)
    command = Arrive(
        "barrier",
        namespace,
        name,
        asked.party,
        _arrival_key(service, call),
        asked.session or "",
        asked.parties,
        _to_ms(asked.timeout),
        asked.on_death,
        asked.style,
        _to_ms(asked.keep),
        call.principal,
    )
    return await _propose_and_wait(service, call, command, asked.timeout)


async def leave(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    _, namespace, name = parse_address(call, "barrier", call.query("namespace"))
    asked = decode(await call.json_body(), BarrierLeaveRequest)
    command = Depart(namespace, name, asked.party, _arrival_key(service, call), _to_ms(asked.timeout))
    return await _propose_and_wait(service, call, command, asked.timeout)


async def count_down(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    """Nobody waits here."""
    _, namespace, name = parse_address(call, "latch", call.query("namespace"))
    asked = decode(await call.json_body(), LatchCountDownRequest)
    key = _arrival_key(service, call)
    lasts_ms, kept_ms = _to_ms(asked.lasts), _to_ms(asked.keep)
    party = asked.party or key
    command = Arrive(
        "latch", namespace, name, party, key, "", asked.count, lasts_ms, "shrink", "once", kept_ms, call.principal
    )
    return _respond(service, name, await _propose(service, call, command), asked.count, is_waiting=False)


async def wait_for_latch(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    _, namespace, name = parse_address(call, "latch", call.query("namespace"))
    asked = decode(await call.json_body(), LatchWaitRequest)
    command = CreateLatch(namespace, name, asked.count, _to_ms(asked.lasts), _to_ms(asked.keep), call.principal)
    return await _propose_and_wait(service, call, command, asked.timeout)


async def release(kind: BarrierKind, service: HttpService, call: HttpRequest) -> web.StreamResponse:
    _, namespace, name = parse_address(call, kind, call.query("namespace"))
    asked = decode(await call.optional_json_body(), BarrierReleaseRequest)
    command = ResolveBarrier(kind, namespace, name, asked.outcome, asked.why, call.principal)
    outcome = await service.gateway.try_propose(command, call.timeout_s())
    if not isinstance(outcome, Done):
        raise problem_from_outcome(outcome)
    told = BarrierReleaseInfo(int(outcome.value[0]))
    return service.responses.json(encode(told), index=service.peer.machine.index)


def _arrival_key(service: HttpService, call: HttpRequest) -> str:
    """Without one, every request is an arrival of its own."""
    return call.idempotency_key() or str(service.peer.new_id())


def _to_ms(seconds: float) -> int:
    return round(seconds * 1000)


async def _propose(service: HttpService, call: HttpRequest, command: Command) -> _GenerationStatus:
    outcome = await service.gateway.try_propose(command, call.timeout_s())
    if not isinstance(outcome, Done):
        raise problem_from_outcome(outcome)
    number, state, detail = outcome.value
    return _GenerationStatus(int(number), state, detail)


async def _propose_and_wait(
    service: HttpService, call: HttpRequest, command: Arrive | Depart | CreateLatch, timeout_s: float
) -> web.StreamResponse:
    """Until the round is over, or as long as `Prefer: wait=5` says."""
    stand = await _propose(service, call, command)
    parties = 0 if isinstance(command, Depart) else command.parties
    if stand.state == "open":
        wait_s = call.preferred_wait_s()
        if not call.applied_preference:
            wait_s = timeout_s + call.timeout_s()  # that the time is over is for the log to say, a little later
        wait_s = call.clamp_wait_s(min(wait_s, MAX_WAIT_S))
        turn = await service.waiters.wait_for_result(stand.number, wait_s)
        if turn is not None:
            stand = _GenerationStatus(stand.number, turn.kind, turn.detail)
    headers = {"Preference-Applied": call.applied_preference} if call.applied_preference else None
    return _respond(service, command.name, stand, parties, is_waiting=True, headers=headers)


def _respond(
    service: HttpService,
    name: str,
    stand: _GenerationStatus,
    parties: int,
    *,
    is_waiting: bool,
    headers: dict[str, str] | None = None,
) -> web.Response:
    """Raises Problem (409) if none passed."""
    if stand.state not in ("passed", "open"):
        raise ProblemError(409, stand.state, f"none passed {name!r}: {stand.detail}")
    known = service.peer.machine.coordination.generation(stand.number)
    present, parties = (parties, parties) if known is None else (known.present, known.parties)
    told = GenerationInfo(name, stand.number, stand.state, present, parties, stand.detail)
    status = 202 if stand.state == "open" and is_waiting else 200
    return service.responses.json(encode(told), status=status, index=service.peer.machine.index, headers=headers)
