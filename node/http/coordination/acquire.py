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

from quorate.consensus.fsm.records.locks import Address, LockTicket
from quorate.consensus.fsm.records.locks import Party as RecordedParty
from quorate.consensus.protocol.commands import Acquire, Done, OpenClientSession, Outcome, Refused
from quorate.consensus.protocol.commands.coordination import EXCLUSIVE, MEMBERS_MAX, UNLIMITED, PrimitiveKind
from quorate.consensus.replica.waiters import WaitResult
from quorate.node.admission.decode import MAX_DEPTH, check_depth, decode
from quorate.node.admission.errors import ProblemError, invalid_field, problem_from_outcome, too_large
from quorate.node.http.coordination.owners import NO_KEY, ResolvedOwner, parse_address, resolve_owner
from quorate.node.http.coordination.sessions import expires_in, no_session
from quorate.node.http.request import HttpRequest
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.task_info import encode
from quorate.node.wire.lock_model import (
    MAX_VALUE_BYTES,
    AcquireRequest,
    CampaignRequest,
    GrantInfo,
    LockRequest,
    RingRequest,
    SemaphoreRequest,
)
from quorate.node.wire.model import MAX_WAIT_S

RENEWAL_FRACTION: Final = 1 / 3
"""Of the TTL, while an owner without a session of his own making waits."""
READER_SHARE: Final = 1
"""The share of one who reads beside others."""


class AcquireOptions(NamedTuple):
    """What of a request is the primitive's own."""

    share: int = EXCLUSIVE
    limit: int = UNLIMITED
    delay_s: float = 0
    also: tuple[str, ...] = ()
    data: bytes = b""
    hold_s: float = 0


def _lock_options(asked: LockRequest) -> AcquireOptions:
    return AcquireOptions(READER_SHARE if asked.shared else EXCLUSIVE, delay_s=asked.delay, also=tuple(asked.also))


def _semaphore_options(asked: SemaphoreRequest) -> AcquireOptions:
    if asked.permits > asked.limit:
        raise invalid_field("permits", f"got {asked.permits}, expected at most the limit, {asked.limit}")
    return AcquireOptions(asked.permits, asked.limit)


def _election_options(asked: CampaignRequest) -> AcquireOptions:
    return AcquireOptions(data=encode_value(asked.value))


def _membership_options(asked: CampaignRequest) -> AcquireOptions:
    return AcquireOptions(READER_SHARE, MEMBERS_MAX, data=encode_value(asked.value))


def _ring_options(asked: RingRequest) -> AcquireOptions:
    return AcquireOptions(hold_s=asked.hold)


REQUEST_TYPES: Final[dict[PrimitiveKind, tuple[type[AcquireRequest], Callable[[Any], AcquireOptions]]]] = {
    "lock": (LockRequest, _lock_options),
    "semaphore": (SemaphoreRequest, _semaphore_options),
    "election": (CampaignRequest, _election_options),
    "membership": (CampaignRequest, _membership_options),
    "ring": (RingRequest, _ring_options),
}


def encode_value(value: msgspec.Raw | msgspec.UnsetType) -> bytes:
    """JSON without its blanks. Raises Problem."""
    if isinstance(value, msgspec.UnsetType):
        return b""
    told = msgspec.json.format(bytes(value), indent=-1)
    if len(told) > MAX_VALUE_BYTES:
        raise too_large("value", f"got {len(told):,} bytes, expected at most {MAX_VALUE_BYTES:,}")
    try:
        check_depth(msgspec.json.decode(told), MAX_DEPTH, "value")
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise invalid_field("value", f"it could not be read back: {error}") from None
    return told


def parse_acquire(kind: PrimitiveKind, body: bytes) -> tuple[AcquireRequest, AcquireOptions]:
    """Raises Problem."""
    form, terms_of = REQUEST_TYPES[kind]
    asked = decode(body, form)
    return asked, terms_of(asked)


def build_acquire(
    kind: PrimitiveKind,
    address: Address,
    asked: AcquireRequest,
    terms: AcquireOptions,
    party: RecordedParty,
    key: str,
    by: str,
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


async def acquire(kind: PrimitiveKind, service: HttpService, call: HttpRequest) -> web.StreamResponse:
    address = parse_address(call, kind, call.query("namespace"))
    asked, terms = parse_acquire(kind, await call.json_body())
    party = await resolve_owner(service, call, asked)
    key = call.idempotency_key() or NO_KEY
    command = build_acquire(kind, address, asked, terms, (party.session, party.name), key, call.principal)
    outcome = await _propose_acquire(service, call, party, asked, command)
    if not isinstance(outcome, Done):
        raise problem_from_outcome(outcome)
    request, *fences = map(int, outcome.value)
    if fences:
        held = service.peer.machine.coordination.tickets_of(request)
        return _grant_response(service, party, dict(zip(command.names, fences, strict=True)), held)
    wait_s = call.preferred_wait_s()
    if not call.applied_preference:
        wait_s = asked.wait + call.timeout_s()  # that the wait is over is for the log to say, a little later
    wait_s = call.clamp_wait_s(min(wait_s, MAX_WAIT_S))
    return await _PendingAcquisition(service, call, party, address, request).run(wait_s)


async def _propose_acquire(
    service: HttpService, call: HttpRequest, party: ResolvedOwner, asked: AcquireRequest, command: Acquire
) -> Outcome:
    """An owner without a session gets one in the same entry, if it can be."""
    timeout_s = call.timeout_s()
    if not party.has_implicit_session:
        if asked.ttl is not None:
            raise invalid_field("ttl", "the session has one already; send `session`, or `owner` and `ttl`")
        if service.peer.machine.coordination.waiting_request(command):
            # Who comes again costs the log nothing. That this peer is not cut off is made sure of.
            await service.gateway.read_index(timeout_s)
            if request := service.peer.machine.coordination.waiting_request(command):
                return Done([str(request)])
        return await service.gateway.try_propose(command, timeout_s)
    if asked.ttl is None:
        raise invalid_field("ttl", "for how many seconds does an owner without a session live, if he does not renew?")
    begin = OpenClientSession(party.session, round(asked.ttl * 1000), party.name, call.principal)
    begun, outcome = await asyncio.gather(
        service.gateway.try_propose(begin, timeout_s), service.gateway.try_propose(command, timeout_s)
    )
    if not isinstance(begun, Done):
        return begun
    if isinstance(outcome, Refused) and outcome.reason == "no_session":  # it came before its session
        return await service.gateway.try_propose(command, timeout_s)
    return outcome


def _grant_response(
    service: HttpService, party: ResolvedOwner, fences: dict[str, int], held: list[LockTicket]
) -> web.Response:
    session = service.peer.machine.coordination.sessions.get(party.session)
    if session is None:
        raise no_session(party.session)
    name, fence = next(iter(fences.items()))
    expires_s = expires_in(service, session, held) if held else 0.0  # none: its time is over already
    told = GrantInfo(name, fence, fences, party.session, party.name, expires_s)
    return service.responses.json(encode(told), index=service.peer.machine.index)


def require_fences(service: HttpService, request: int, turn: WaitResult, address: Address, life: str) -> dict[str, int]:
    """By name, of what was granted. Raises Problem: how its place came to an end."""
    if turn.kind == "granted":
        places = service.peer.machine.coordination.tickets_of(request)
        if places:
            return {place.name: place.fence for place in places}
    if turn.kind == "lost":
        raise no_session(life)
    kind, _, name = address
    reason, words = _FAILURES.get(turn.kind, _FAILURES["released"])
    detail = f"{kind} {name!r}: {words}" + (f": {turn.detail}" if turn.kind in _FAILURES_WITH_DETAIL else "")
    raise ProblemError(409, reason, detail)


class _PendingAcquisition:
    """One request that waits for its turn."""

    def __init__(
        self, service: HttpService, call: HttpRequest, party: ResolvedOwner, address: Address, request: int
    ) -> None:
        self._service = service
        self._request = call
        self._owner = party
        self._address = address
        self._request_id = request

    async def run(self, wait_s: float) -> web.Response:
        """The grant, or, when `wait_s` are over, its place in line (202). Raises Problem if it has neither."""
        loop = asyncio.get_running_loop()
        until = loop.time() + wait_s
        every_s = self._renewal_interval_s()
        turn: WaitResult | None = None
        while turn is None:
            left_s = until - loop.time()
            turn = await self._service.waiters.wait_for_result(self._request_id, min(left_s, every_s))
            if turn is None and (left_s <= every_s or self._service.shutdown.is_set):
                return self._waiting_response()
            if turn is None:
                await self._renew()
        fences = require_fences(self._service, self._request_id, turn, self._address, self._owner.session)
        held = self._service.peer.machine.coordination.tickets_of(self._request_id)
        return _grant_response(self._service, self._owner, fences, held)

    def _renewal_interval_s(self) -> float:
        session = self._service.peer.machine.coordination.sessions.get(self._owner.session)
        if not self._owner.has_implicit_session or session is None:
            return float("inf")
        return session.ttl_ms / 1000 * RENEWAL_FRACTION

    async def _renew(self) -> None:
        """Without a quorum nothing ends either, so whoever waits waits on."""
        try:
            await self._service.gateway.renew_session(self._owner.session, self._request.timeout_s())
        except ProblemError as problem:
            if problem.status == 404:
                raise

    def _waiting_response(self) -> web.Response:
        """It has its place, and is to ask again under the same key."""
        coordination = self._service.peer.machine.coordination
        places = coordination.tickets_of(self._request_id)
        session = coordination.sessions.get(self._owner.session)
        if not places or session is None:
            raise no_session(self._owner.session)
        place = places[-1]
        told = GrantInfo(
            self._address[2],
            None,
            {},
            self._owner.session,
            self._owner.name,
            expires_in(self._service, session),
            coordination.ahead_of(place),
        )
        headers = {"Preference-Applied": self._request.applied_preference} if self._request.applied_preference else None
        return self._service.responses.json(
            encode(told), status=202, index=self._service.peer.machine.index, headers=headers
        )


_FAILURES: Final = {
    "given_up": ("held", "it was not free before the wait was over"),
    "overdue": ("overdue", "it was held for as long as it may be"),
    "deadlock": ("deadlock", "waiting would never end"),
    "broken": ("broken", "somebody took it away"),
    "released": ("withdrawn", "the request was taken back"),
}
"""How a place ends that was never granted, or no longer is, when its turn is told: (reason, in words)."""
_FAILURES_WITH_DETAIL: Final = frozenset({"deadlock", "broken"})
