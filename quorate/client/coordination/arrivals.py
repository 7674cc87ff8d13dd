"""Waiting for others: what both clients do of it.

Law: an arrival has one key, under which it is asked again and again, here and elsewhere, until the round is over. It is
never counted twice.
"""

import asyncio
import contextlib
import secrets
from collections.abc import Mapping
from datetime import datetime
from typing import Any, Literal, NamedTuple
from urllib.parse import quote

import msgspec

from quorate.client.coordination.session import KeepaliveSession, boottime_s
from quorate.client.coordination.specs import DEFAULT_NAMESPACE, TTL_S, Slot
from quorate.client.core import ClientCore
from quorate.client.protocol.messages import ClientRequest, ClientResponse, Effect
from quorate.client.transport.http import LONG_POLL_S, HttpTransport
from quorate.errors import LeaseLostError, NotFoundError, QuorateError, RequestRejectedError

BarrierKind = Literal["barrier", "latch"]
BarrierStyle = Literal["cyclic", "once", "double"]
OnDeath = Literal["break", "shrink"]
PLURALS: Mapping[BarrierKind, str] = {"barrier": "barriers", "latch": "latches"}
TIMEOUT_S = 60.0
SHORTEST_WAIT_S = 0.5
"""The cluster decides when time is over. Until it has, it is asked no more often than this."""
OPEN = 202


class RoundInfo(msgspec.Struct, frozen=True):
    """A round that is over, or, of a latch, how it stands. `round`: greater for every later one. `present`: how many of
    the `parties` were there."""

    name: str
    round: int
    state: str
    present: int
    parties: int
    detail: str = ""


class PresentInfo(msgspec.Struct, frozen=True):
    """One who is there. `is_lost`: it has died, and is not waited for."""

    party: str
    session: str | None = None
    since: datetime | None = None
    principal: str = ""
    is_lost: bool = False


class GatheringInfo(msgspec.Struct, frozen=True):
    """A barrier or latch now. `state`: `idle`, `open`, `leaving` or `passed`. `ends_in`: seconds until it is given up,
    or forgotten. `who`: the first 100 that are there."""

    namespace: str
    name: str
    round: int | None = None
    state: str = "idle"
    present: int = 0
    parties: int = 0
    on_death: str | None = None
    style: str | None = None
    ends_in: float | None = None
    who: tuple[PresentInfo, ...] = ()


class _Page(msgspec.Struct, frozen=True):
    found: list[GatheringInfo]
    cursor: str | None = None


_read_round = msgspec.json.Decoder(RoundInfo).decode
_read_one = msgspec.json.Decoder(GatheringInfo).decode
_read_page = msgspec.json.Decoder(_Page).decode


class BarrierSpec(NamedTuple):
    """What a barrier or latch is like. terms: fields of the request that are the kind's own."""

    kind: BarrierKind
    name: str
    namespace: str = DEFAULT_NAMESPACE
    ttl_s: float = TTL_S
    options: Mapping[str, Any] = {}


class Participation:
    """A party at a barrier. While it is there the session on which it hangs is kept alive."""

    is_held = False
    slots: tuple[Slot, ...] = ()

    def __init__(self, sign: KeepaliveSession) -> None:
        self.key = secrets.token_urlsafe(16)
        self._sign = sign
        sign.attach(self)

    def end(self) -> None:
        """The session is gone. What that means for the round the cluster says."""

    def go(self) -> None:
        self._sign.detach(self)


async def arrive(talk: ClientCore, gate: BarrierSpec, party: str, timeout_s: float) -> tuple[RoundInfo, Participation]:
    """All parties were there. Raises as `Barrier.wait`."""
    sign = await talk.sessions.get(gate.ttl_s)
    attendance = Participation(sign)
    body = {"party": party, "session": sign.id, "timeout": timeout_s, **gate.options}
    try:
        return await _pass(talk.transport, gate, "arrive", body, attendance.key, timeout_s), attendance
    except BaseException as error:
        attendance.go()
        if isinstance(error, NotFoundError) and error.kind == "no_session":
            sign.mark_ended()
            raise LeaseLostError(
                f"{party!r} was silent for longer than {gate.ttl_s:g} s, and counted as dead"
            ) from None
        if not isinstance(error, RequestRejectedError):
            _in_background(talk.transport, gate, party)
        raise


async def leave(calls: HttpTransport, gate: BarrierSpec, party: str, timeout_s: float) -> RoundInfo:
    """All who had entered were ready to leave."""
    body = {"party": party, "timeout": timeout_s}
    return await _pass(calls, gate, "leave", body, secrets.token_urlsafe(16), timeout_s)


async def _pass(
    calls: HttpTransport, gate: BarrierSpec, verb: str, body: Mapping[str, Any], key: str, timeout_s: float
) -> RoundInfo:
    until = boottime_s() + timeout_s
    while True:
        held_back_s = min(LONG_POLL_S, max(SHORTEST_WAIT_S, until - boottime_s()))
        answer = await _post(calls, gate, verb, body, key, held_back_s)
        if answer.status != OPEN:
            return _read_round(answer.body)


async def count_down(calls: HttpTransport, gate: BarrierSpec, party: str) -> RoundInfo:
    body = {**gate.options, **({"party": party} if party else {})}
    return _read_round((await _post(calls, gate, "count_down", body, secrets.token_urlsafe(16), 0)).body)


async def wait_for_latch(calls: HttpTransport, gate: BarrierSpec, timeout_s: float | None) -> bool:
    """Whether it opened in time; None: as long as it takes."""
    until = float("inf") if timeout_s is None else boottime_s() + timeout_s
    while True:
        left_s = max(0.0, until - boottime_s())
        held_back_s = min(left_s, LONG_POLL_S)
        answer = await _post(calls, gate, "wait", gate.options, secrets.token_urlsafe(16), held_back_s)
        if answer.status != OPEN:
            return True
        if not left_s:
            return False


async def look(calls: HttpTransport, gate: BarrierSpec) -> GatheringInfo:
    query = {"namespace": gate.namespace}
    return _read_one((await calls.send(ClientRequest("GET", _path(gate), Effect.READ, query=query))).body)


async def page_of(
    calls: HttpTransport, kind: BarrierKind, prefix: str, namespace: str, cursor: str
) -> tuple[list[GatheringInfo], str]:
    query = {"namespace": namespace, "prefix": prefix} | ({"cursor": cursor} if cursor else {})
    page = _read_page((await calls.send(ClientRequest("GET", f"/v1/{PLURALS[kind]}", Effect.READ, query=query))).body)
    return page.found, page.cursor or ""


async def release(calls: HttpTransport, gate: BarrierSpec, outcome: str, why: str) -> None:
    """As an operator."""
    body = msgspec.json.encode({"outcome": outcome, "why": why})
    query = {"namespace": gate.namespace}
    await calls.send(ClientRequest("POST", _path(gate, "release"), Effect.ONCE, query=query, body=body))


async def _post(
    calls: HttpTransport, gate: BarrierSpec, verb: str, body: Mapping[str, Any], key: str, held_back_s: float
) -> ClientResponse:
    call = ClientRequest(
        "POST",
        _path(gate, verb),
        Effect.SAFE,
        query={"namespace": gate.namespace},
        body=msgspec.json.encode(body),
        headers={"Idempotency-Key": key, "Prefer": f"wait={held_back_s:.3f}"},
        wait_s=held_back_s,
    )
    return await calls.send(call)


def _path(gate: BarrierSpec, *verb: str) -> str:
    return "/".join((f"/v1/{PLURALS[gate.kind]}", quote(gate.name, safe=""), *verb))


_background: set[asyncio.Task[None]] = set()


async def go_without_waiting(calls: HttpTransport, gate: BarrierSpec, party: str) -> None:
    """Whoever does not wait any more says so: the others would pass, and count on him. Raises nothing."""
    with contextlib.suppress(QuorateError):
        await _post(calls, gate, "leave", {"party": party}, secrets.token_urlsafe(16), 0)


def _in_background(calls: HttpTransport, gate: BarrierSpec, party: str) -> None:
    task = asyncio.get_running_loop().create_task(go_without_waiting(calls, gate, party))
    _background.add(task)
    task.add_done_callback(_background.discard)
