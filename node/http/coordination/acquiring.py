"""Getting a lock, permits of a semaphore, or an election: the answer comes when the turn comes or the wait is over.

Laws:
- The place in line is in the log. Who loses his peer asks another under the same key, and keeps it.
- For an owner without a session of his own making, the open request is the life sign while he waits.
"""

import asyncio
from collections.abc import Callable
from typing import Any, Final, NamedTuple

import msgspec
from aiohttp import web

from quorate.consensus.commands import Acquire, BeginSession, Done, Outcome, Refused
from quorate.consensus.commands.coordination import EVERYTHING, MEMBERS_MAX, UNLIMITED, PrimitiveKind
from quorate.consensus.machine.coordination.records import Address, Place
from quorate.consensus.machine.coordination.records import Party as RecordedParty
from quorate.consensus.turns import Turn
from quorate.node.http.call import Call
from quorate.node.http.coordination.model import (
    VALUE_BYTES_MAX,
    CampaignAsked,
    GrantTold,
    LockAsked,
    PermitsAsked,
    PlaceAsked,
    TokenAsked,
)
from quorate.node.http.coordination.parties import NO_KEY, Party, address_of, party_of
from quorate.node.http.coordination.sessions import expires_in, no_session
from quorate.node.http.decode import MAX_DEPTH, check_depth, decode
from quorate.node.http.model import MAX_WAIT_S
from quorate.node.http.problems import Problem, bad, from_outcome, too_large
from quorate.node.http.service import Service
from quorate.node.http.told import encode

RENEWED_EVERY: Final = 1 / 3
"""Of the TTL, while an owner without a session of his own making waits."""
READER: Final = 1
"""The share of one who reads beside others."""


class Terms(NamedTuple):
    """What of a request is the primitive's own."""

    share: int = EVERYTHING
    limit: int = UNLIMITED
    delay_s: float = 0
    also: tuple[str, ...] = ()
    data: bytes = b""
    hold_s: float = 0


def _of_lock(asked: LockAsked) -> Terms:
    return Terms(READER if asked.shared else EVERYTHING, delay_s=asked.delay, also=tuple(asked.also))


def _of_semaphore(asked: PermitsAsked) -> Terms:
    if asked.permits > asked.limit:
        raise bad("permits", f"got {asked.permits}, expected at most the limit, {asked.limit}")
    return Terms(asked.permits, asked.limit)


def _of_election(asked: CampaignAsked) -> Terms:
    return Terms(data=value_bytes(asked.value))


def _of_membership(asked: CampaignAsked) -> Terms:
    return Terms(READER, MEMBERS_MAX, data=value_bytes(asked.value))


def _of_ring(asked: TokenAsked) -> Terms:
    return Terms(hold_s=asked.hold)


ASKED: Final[dict[PrimitiveKind, tuple[type[PlaceAsked], Callable[[Any], Terms]]]] = {
    "lock": (LockAsked, _of_lock),
    "semaphore": (PermitsAsked, _of_semaphore),
    "election": (CampaignAsked, _of_election),
    "membership": (CampaignAsked, _of_membership),
    "ring": (TokenAsked, _of_ring),
}


def value_bytes(value: msgspec.Raw | msgspec.UnsetType) -> bytes:
    """JSON without its blanks. Raises Problem."""
    if isinstance(value, msgspec.UnsetType):
        return b""
    told = msgspec.json.format(bytes(value), indent=-1)
    if len(told) > VALUE_BYTES_MAX:
        raise too_large("value", f"got {len(told):,} bytes, expected at most {VALUE_BYTES_MAX:,}")
    try:
        check_depth(msgspec.json.decode(told), MAX_DEPTH, "value")
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise bad("value", f"it could not be read back: {error}") from None
    return told


def read(kind: PrimitiveKind, body: bytes) -> tuple[PlaceAsked, Terms]:
    """Raises Problem."""
    form, terms_of = ASKED[kind]
    asked = decode(body, form)
    return asked, terms_of(asked)


def command_of(
    kind: PrimitiveKind, address: Address, asked: PlaceAsked, terms: Terms, party: RecordedParty, key: str, by: str
) -> Acquire:
    """by: the principal."""
    return Acquire(
        kind,
        address[1],
        (address[2], *terms.also),
        *party,
        key,
        terms.share,
        terms.limit,
        asked.priority,
        round(asked.wait * 1000),
        round(terms.delay_s * 1000),
        terms.data,
        by,
        round(terms.hold_s * 1000),
    )


async def acquire(kind: PrimitiveKind, service: Service, call: Call) -> web.StreamResponse:
    address = address_of(call, kind, call.query("namespace"))
    asked, terms = read(kind, await call.json_body())
    party = await party_of(service, call, asked)
    key = call.idempotency_key() or NO_KEY
    command = command_of(kind, address, asked, terms, (party.life, party.owner), key, call.principal)
    outcome = await _ask(service, call, party, asked, command)
    if not isinstance(outcome, Done):
        raise from_outcome(outcome)
    request, *fences = map(int, outcome.value)
    if fences:
        held = service.peer.machine.coordination.requested(request)
        return _granted(service, party, dict(zip(command.names, fences, strict=True)), held)
    wait_s = call.preferred_wait_s()
    if not call.waited:
        wait_s = asked.wait + call.timeout_s()  # that the wait is over is for the log to say, a little later
    wait_s = call.bounded_wait_s(min(wait_s, MAX_WAIT_S))
    return await _Waiting(service, call, party, address, request).run(wait_s)


async def _ask(service: Service, call: Call, party: Party, asked: PlaceAsked, command: Acquire) -> Outcome:
    """An owner without a session gets one in the same entry, if it can be."""
    timeout_s = call.timeout_s()
    if not party.is_own:
        if asked.ttl is not None:
            raise bad("ttl", "the session has one already; send `session`, or `owner` and `ttl`")
        if service.peer.machine.coordination.in_line(command):
            # Who comes again costs the log nothing. That this peer is not cut off is made sure of.
            await service.asking.read(timeout_s)
            if request := service.peer.machine.coordination.in_line(command):
                return Done([str(request)])
        return await service.asking.outcome_of(command, timeout_s)
    if asked.ttl is None:
        raise bad("ttl", "for how many seconds does an owner without a session live, if he does not renew?")
    begin = BeginSession(party.life, round(asked.ttl * 1000), party.owner, call.principal)
    begun, outcome = await asyncio.gather(
        service.asking.outcome_of(begin, timeout_s), service.asking.outcome_of(command, timeout_s)
    )
    if not isinstance(begun, Done):
        return begun
    if isinstance(outcome, Refused) and outcome.reason == "no_session":  # it came before its session
        return await service.asking.outcome_of(command, timeout_s)
    return outcome


def _granted(service: Service, party: Party, fences: dict[str, int], held: list[Place]) -> web.Response:
    session = service.peer.machine.coordination.sessions.get(party.life)
    if session is None:
        raise no_session(party.life)
    name, fence = next(iter(fences.items()))
    expires_s = expires_in(service, session, held) if held else 0.0  # none: its time is over already
    told = GrantTold(name, fence, fences, party.life, party.owner, expires_s)
    return service.answers.json(encode(told), index=service.peer.machine.index)


def fences_of(service: Service, request: int, turn: Turn, address: Address, life: str) -> dict[str, int]:
    """By name, of what was granted. Raises Problem: how its place came to an end."""
    if turn.kind == "granted":
        places = service.peer.machine.coordination.requested(request)
        if places:
            return {place.name: place.fence for place in places}
    if turn.kind == "lost":
        raise no_session(life)
    kind, _, name = address
    reason, words = ENDS.get(turn.kind, ENDS["released"])
    detail = f"{kind} {name!r}: {words}" + (f": {turn.detail}" if turn.kind in DETAILED else "")
    raise Problem(409, reason, detail)


class _Waiting:
    """One request that waits for its turn."""

    def __init__(self, service: Service, call: Call, party: Party, address: Address, request: int) -> None:
        self._service = service
        self._call = call
        self._party = party
        self._address = address
        self._request = request

    async def run(self, wait_s: float) -> web.Response:
        """The grant, or, when `wait_s` are over, its place in line (202). Raises Problem if it has neither."""
        loop = asyncio.get_running_loop()
        until = loop.time() + wait_s
        every_s = self._renewal_s()
        turn: Turn | None = None
        while turn is None:
            left_s = until - loop.time()
            turn = await self._service.ends.turn(self._request, min(left_s, every_s))
            if turn is None and (left_s <= every_s or self._service.stopping.begun):
                return self._still_waiting()
            if turn is None:
                await self._renew()
        fences = fences_of(self._service, self._request, turn, self._address, self._party.life)
        held = self._service.peer.machine.coordination.requested(self._request)
        return _granted(self._service, self._party, fences, held)

    def _renewal_s(self) -> float:
        session = self._service.peer.machine.coordination.sessions.get(self._party.life)
        if not self._party.is_own or session is None:
            return float("inf")
        return session.ttl_ms / 1000 * RENEWED_EVERY

    async def _renew(self) -> None:
        """Without a quorum nothing ends either, so whoever waits waits on."""
        try:
            await self._service.asking.renew(self._party.life, self._call.timeout_s())
        except Problem as problem:
            if problem.status == 404:
                raise

    def _still_waiting(self) -> web.Response:
        """It has its place, and is to ask again under the same key."""
        coordination = self._service.peer.machine.coordination
        places = coordination.requested(self._request)
        session = coordination.sessions.get(self._party.life)
        if not places or session is None:
            raise no_session(self._party.life)
        place = places[-1]
        told = GrantTold(
            self._address[2],
            None,
            {},
            self._party.life,
            self._party.owner,
            expires_in(self._service, session),
            coordination.ahead_of(place),
        )
        headers = {"Preference-Applied": self._call.waited} if self._call.waited else None
        return self._service.answers.json(
            encode(told), status=202, index=self._service.peer.machine.index, headers=headers
        )


ENDS: Final = {
    "given_up": ("held", "it was not free before the wait was over"),
    "overdue": ("overdue", "it was held for as long as it may be"),
    "deadlock": ("deadlock", "waiting would never end"),
    "broken": ("broken", "somebody took it away"),
    "released": ("withdrawn", "the request was taken back"),
}
"""How a place ends that was never granted, or no longer is, when its turn is told: (reason, in words)."""
DETAILED: Final = frozenset({"deadlock", "broken"})
