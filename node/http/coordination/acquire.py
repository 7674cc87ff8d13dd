"""Handles requests to acquire a lock or similar primitive, and responds when it is granted or the wait ends.

Invariants:
- The wait queue is replicated. A client keeps its position by repeating the request with the same idempotency key on
  any peer.
- If the client gives no session, the server opens an implicit one and renews it for as long as the request is waiting.
"""

import asyncio
from typing import Final

from quorate.api import locks as api
from quorate.api.locks import AcquireRequest, GrantInfo
from quorate.api.types import MAX_WAIT_S
from quorate.consensus.fsm.records.coordination import Address, LockTicket
from quorate.consensus.protocol.commands import Acquire, Done, OpenClientSession, Outcome, Refused
from quorate.consensus.replica.waiters import WaitResult
from quorate.node.admission.errors import ProblemError, invalid_field, problem_from_outcome
from quorate.node.admission.locks import build_acquire, parse_acquire
from quorate.node.http.coordination.owners import NO_KEY, ResolvedOwner, no_session, parse_address, resolve_owner
from quorate.node.http.coordination.sessions import expires_in
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.service import HttpService

RENEWAL_FRACTION: Final = 1 / 3
"""How often the server renews a session that it opened for a waiting client, as a fraction of the session's TTL."""


@route(api.ACQUIRE)
@route(api.CAMPAIGN)
async def acquire(service: HttpService, request: HttpRequest, query: api.LockQuery) -> GrantInfo:
    address = parse_address(request, query.kind)
    body, options = parse_acquire(query.kind, await request.json_body())
    if body.session is not None and body.ttl is not None:
        raise invalid_field(
            "ttl",
            "`ttl` cannot be combined with `session`, because a session has its own TTL; send either `session`, or "
            "`owner` and `ttl`",
        )
    owner = await resolve_owner(service, request, body)
    key = request.idempotency_key() or NO_KEY
    command = build_acquire(query.kind, address, body, options, (owner.session, owner.name), key, request.principal)
    if body.wait:
        service.waiters.require_capacity(1)
    outcome = await _propose_acquire(service, request, owner, body, command)
    if not isinstance(outcome, Done):
        raise problem_from_outcome(outcome)
    request_id, *fences = map(int, outcome.value)
    if fences:
        held = service.peer.machine.coordination.tickets_of(request_id)
        return _render_grant(service, owner, dict(zip(command.names, fences, strict=True)), held)
    wait_s = request.preferred_wait_s()
    if not request.applied_preference:
        wait_s = body.wait + request.timeout_s()  # Allow extra time for the timeout to be committed.
    wait_s = request.clamp_wait_s(min(wait_s, MAX_WAIT_S))
    return await _PendingAcquisition(service, request, owner, address, request_id).run(wait_s)


async def _propose_acquire(
    service: HttpService, request: HttpRequest, owner: ResolvedOwner, body: AcquireRequest, command: Acquire
) -> Outcome:
    """Propose the command that acquires the lock or other primitive.

    If the client gave no session, also propose opening one. The two commands are sent together so that they can share
    one Raft log entry.
    """
    timeout_s = request.timeout_s()
    if not owner.has_implicit_session:
        if service.peer.machine.coordination.waiting_request(command):
            # A repeated request needs no log entry. The read confirms that this peer still has quorum.
            await service.gateway.read_index(timeout_s)
            if request_id := service.peer.machine.coordination.waiting_request(command):
                return Done([str(request_id)])
        return await service.gateway.try_propose(command, timeout_s)
    if body.ttl is None:
        raise invalid_field("ttl", "`ttl` (in seconds) is required when no `session` is given")
    open_session = OpenClientSession(owner.session, round(body.ttl * 1000), owner.name, request.principal)
    opened, outcome = await asyncio.gather(
        service.gateway.try_propose(open_session, timeout_s), service.gateway.try_propose(command, timeout_s)
    )
    if not isinstance(opened, Done):
        return opened
    if isinstance(outcome, Refused) and outcome.reason == "no_session":  # The acquire overtook `open_session`.
        return await service.gateway.try_propose(command, timeout_s)
    return outcome


def _render_grant(
    service: HttpService, owner: ResolvedOwner, fences: dict[str, int], held: list[LockTicket]
) -> GrantInfo:
    session = service.peer.machine.coordination.sessions.get(owner.session)
    if session is None:
        raise no_session(owner.session)
    name, fence = next(iter(fences.items()))
    expires_s = expires_in(service, session, held) if held else 0.0  # If nothing is held, the lock has expired.
    return GrantInfo(name, fence, fences, owner.session, owner.name, expires_s)


def require_fences(
    service: HttpService, request_id: int, result: WaitResult, address: Address, session: str
) -> dict[str, int]:
    """Return the fencing token of each acquired lock by name. Raise `ProblemError` if the acquisition failed."""
    if result.kind == "granted":
        tickets = service.peer.machine.coordination.tickets_of(request_id)
        if tickets:
            return {ticket.name: ticket.fence for ticket in tickets}
    if result.kind == "lost":
        raise no_session(session)
    kind, _, name = address
    reason, message = _FAILURES.get(result.kind, _FAILURES["released"])
    detail = f"{kind} {name!r}: {message}" + (f": {result.detail}" if result.kind in _FAILURES_WITH_DETAIL else "")
    raise ProblemError(409, reason, detail)


class _PendingAcquisition:
    """An open HTTP request that is waiting for a lock or other coordination primitive."""

    def __init__(
        self, service: HttpService, request: HttpRequest, owner: ResolvedOwner, address: Address, request_id: int
    ) -> None:
        self._service = service
        self._request = request
        self._owner = owner
        self._address = address
        self._request_id = request_id

    async def run(self, wait_s: float) -> GrantInfo:
        """Respond when the lock is acquired, or with 202 if the request is still queued after `wait_s` seconds.

        Raise `ProblemError` if the lock cannot be acquired.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + wait_s
        interval_s = self._renewal_interval_s()
        result: WaitResult | None = None
        while result is None:
            remaining_s = deadline - loop.time()
            result = await self._service.waiters.wait_for_result(self._request_id, min(remaining_s, interval_s))
            if result is None and (remaining_s <= interval_s or self._service.shutdown.is_set):
                return self._waiting_response()
            if result is None:
                await self._renew()
        fences = require_fences(self._service, self._request_id, result, self._address, self._owner.session)
        held = self._service.peer.machine.coordination.tickets_of(self._request_id)
        return _render_grant(self._service, self._owner, fences, held)

    def _renewal_interval_s(self) -> float:
        session = self._service.peer.machine.coordination.sessions.get(self._owner.session)
        if not self._owner.has_implicit_session or session is None:
            return float("inf")
        return session.ttl_ms / 1000 * RENEWAL_FRACTION

    async def _renew(self) -> None:
        """Renew the session that the server opened for the waiting client.

        A failure to reach a quorum is ignored, because the cluster cannot expire the session without a quorum either.
        """
        try:
            await self._service.gateway.renew_session(self._owner.session, self._request.timeout_s())
        except ProblemError as problem:
            if problem.status == 404:
                raise

    def _waiting_response(self) -> GrantInfo:
        """Respond with 202 and the client's position in the lock's wait queue."""
        coordination = self._service.peer.machine.coordination
        tickets = coordination.tickets_of(self._request_id)
        session = coordination.sessions.get(self._owner.session)
        if not tickets or session is None:
            raise no_session(self._owner.session)
        ticket = tickets[-1]
        self._request.status = 202
        return GrantInfo(
            self._address[2],
            None,
            {},
            self._owner.session,
            self._owner.name,
            expires_in(self._service, session),
            coordination.ahead_of(ticket),
        )


_FAILURES: Final = {
    "abandoned": ("held", "it was still held by another owner when the wait timed out"),
    "overdue": ("overdue", "the maximum hold time has expired"),
    "deadlock": ("deadlock", "waiting would cause a deadlock"),
    "broken": ("broken", "it was force-released by an operator"),
    "released": ("withdrawn", "the request was withdrawn"),
}
"""The error code and message for each way in which acquiring a lock or other primitive can fail."""
_FAILURES_WITH_DETAIL: Final = frozenset({"deadlock", "broken"})
