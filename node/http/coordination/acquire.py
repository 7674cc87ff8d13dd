"""Handles requests to acquire locks and similar primitives, and responds when they are granted or the wait ends.

`POST /v1/sessions/{id}/acquire` makes many lock requests at once and streams the results as NDJSON.

Invariants:
- The wait queue is replicated. A client keeps its position by repeating the request with the same idempotency key on
  any peer.
- If the client gives no session, the server opens an implicit one and renews it for as long as the request is waiting.
- Each lock request of a batch immediately gets a response line: granted, waiting or failed. A waiting request gets a
  second line with its result. If the stream ends before that, the request stays queued, and the client resumes waiting
  by sending it again with the same idempotency key.
- Each lock request costs one log command and at most two lines, regardless of how many others are waiting.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from aiohttp import web

from quorate.api import locks as api
from quorate.api import sessions as sessions_api
from quorate.api.endpoint import NDJSON
from quorate.api.locks import AcquireRequest, GrantInfo
from quorate.api.sessions import BatchAcquireRequest, BatchItemInfo, BatchItemRequest
from quorate.api.types import MAX_WAIT_S
from quorate.consensus.fsm.records.coordination import Address, LockTicket
from quorate.consensus.protocol.commands import Acquire, Done, OpenClientSession, Outcome, Refused
from quorate.consensus.replica.waiters import GONE, WaitResult
from quorate.node.admission.errors import ProblemError, forbidden, invalid_field, problem_from_outcome
from quorate.node.admission.locks import build_acquire, parse_acquire
from quorate.node.http.coordination.owners import (
    NO_KEY,
    ResolvedOwner,
    authorize_session,
    no_session,
    parse_address,
    resolve_owner,
)
from quorate.node.http.coordination.sessions import expires_in
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import encode
from quorate.node.http.service import HttpService
from quorate.node.security.authorization import AccessDeniedError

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
    command = build_acquire(
        (query.kind, *address[1:]), body, options, (owner.session, owner.name), key, request.principal
    )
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


GRANTED = 200
WAITING = 202
BATCH_SIZE = 200
"""Number of lock requests to process before yielding to the event loop."""
PEER_REJECTIONS = frozenset({"overloaded", "window"})
"""Rejections caused by this peer's load.

Like 5xx errors, they fail the whole batch so that it is retried elsewhere.
"""


class _BatchItem(NamedTuple):
    key: str
    command: Acquire


@route(sessions_api.ACQUIRE)
async def acquire_many(service: HttpService, request: HttpRequest, body: BatchAcquireRequest) -> web.StreamResponse:
    if len({item.key for item in body.requests}) < len(body.requests):
        raise invalid_field(
            "requests", "the batch contains a duplicate idempotency key; give each request a unique `key`"
        )
    batch = _BatchAcquisition(service, request, request.path_param)
    try:
        await authorize_session(service, request, request.path_param)
    except ProblemError as problem:
        if problem.kind != "no_session":
            raise
        for item in body.requests:
            batch.reject(item.key, problem)
        return await batch.respond(0)
    with service.waiters.reserve(len(body.requests)):
        try:
            for start in range(0, len(body.requests), BATCH_SIZE):
                await batch.submit(body.requests[start : start + BATCH_SIZE])
            return await batch.respond(request.clamp_wait_s(body.wait))
        finally:
            batch.close()


class _BatchAcquisition:
    def __init__(self, service: HttpService, request: HttpRequest, session: str) -> None:
        self._service = service
        self._request = request
        self._session = session
        self._lines: list[bytes] = []
        self._wakeup = asyncio.Event()
        self._has_expired = False
        self._waiting: dict[int, Callable[[], None]] = {}
        """For each waiting lock request, by ID, the function that cancels the subscription to its result."""
        self._batch_problem: ProblemError | None = None

    async def submit(self, requests: Sequence[BatchItemRequest]) -> None:
        """Propose the batch's lock requests to the cluster, and return once each is granted, queued or rejected."""
        items = [item for entry in requests if (item := self._parse(entry))]
        coordination, timeout_s = self._service.peer.machine.coordination, self._request.timeout_s()
        if any(coordination.waiting_request(item.command) for item in items):
            # A repeated request needs no log entry. The read confirms that this peer still has quorum.
            await self._service.gateway.read_index(timeout_s)
        new = []
        for item in items:
            if number := self._service.peer.machine.coordination.waiting_request(item.command):
                self._wait(item, number)
            else:
                new.append(item)
        await self._service.gateway.propose_many(
            [item.command for item in new], lambda number, outcome: self._on_outcome(new[number], outcome), timeout_s
        )
        if self._batch_problem is not None:
            raise self._batch_problem

    def _parse(self, entry: BatchItemRequest) -> _BatchItem | None:
        """Parse one lock request of the batch. If it is invalid, add an error line to the response and return None."""
        try:
            self._request.authorize(entry.namespace)
            body, options = parse_acquire(entry.kind, bytes(entry.body))
            if body.session is not None or body.ttl is not None:
                raise invalid_field(
                    "session",
                    ("all requests in a batch use the session in the URL; remove `session` and `ttl` from the request"),
                )
        except AccessDeniedError as denial:
            self.reject(entry.key, forbidden(denial))
            return None
        except ProblemError as problem:
            self.reject(entry.key, problem)
            return None
        address = (entry.kind, entry.namespace, entry.name)
        owner = (self._session, body.owner or "")
        return _BatchItem(entry.key, build_acquire(address, body, options, owner, entry.key, self._request.principal))

    def _on_outcome(self, item: _BatchItem, outcome: Outcome) -> None:
        """Handle the result of one acquire command. This runs in the same `Peer.step()` call that applied it."""
        if isinstance(outcome, Done):
            number, *fences = map(int, outcome.value)
            if fences:
                self._emit(BatchItemInfo(item.key, GRANTED, dict(zip(item.command.names, fences, strict=True))))
            else:
                self._wait(item, number)
            return
        problem = problem_from_outcome(outcome)
        if problem.status >= 500 or problem.kind in PEER_REJECTIONS:
            self._batch_problem = problem
        else:
            self.reject(item.key, problem)

    def _wait(self, item: _BatchItem, number: int) -> None:
        self._emit(BatchItemInfo(item.key, WAITING))
        self._waiting[number] = lambda: None  # Placeholder, because the callback may run immediately.
        unsubscribe = self._service.peer.replica.waiters.wait(number, partial(self._on_result, item, number))
        if number in self._waiting:
            self._waiting[number] = unsubscribe

    def _on_result(self, item: _BatchItem, number: int, result: WaitResult) -> None:
        del self._waiting[number]
        if result is GONE:  # The result is unknown. The client learns it by repeating the request.
            self._wakeup.set()
            return
        command = item.command
        address = (command.kind, command.namespace, command.names[0])
        try:
            fences = require_fences(self._service, number, result, address, self._session)
        except ProblemError as problem:
            self.reject(item.key, problem)
        else:
            self._emit(BatchItemInfo(item.key, GRANTED, fences))

    def reject(self, key: str, problem: ProblemError) -> None:
        self._emit(BatchItemInfo(key, problem.status, problem=problem.to_info()))

    def _emit(self, info: BatchItemInfo) -> None:
        self._lines.append(encode(info) + b"\n")
        self._wakeup.set()

    async def respond(self, wait_s: float) -> web.StreamResponse:
        index = self._service.peer.machine.index
        if not self._waiting or wait_s <= 0:
            return self._service.responses.build(self._drain(), NDJSON, index=index)
        headers = {**self._service.responses.stream_headers, "Content-Type": NDJSON, "Quorate-Index": str(index)}
        response = web.StreamResponse(headers=headers)
        await response.prepare(self._request.raw)
        timer = asyncio.get_running_loop().call_later(wait_s, self._expire)
        shutdown = self._service.shutdown
        try:
            with shutdown.subscribe(self._wakeup.set):
                while self._waiting and not self._has_expired and not shutdown.is_set:
                    await self._wakeup.wait()
                    self._wakeup.clear()
                    await response.write(self._drain())
        finally:
            timer.cancel()
        await response.write_eof(self._drain())
        return response

    def _expire(self) -> None:
        """End the wait. The clock cannot decide this, because uvloop rounds timers and may fire them early."""
        self._has_expired = True
        self._wakeup.set()

    def _drain(self) -> bytes:
        data, self._lines = b"".join(self._lines), []
        return data

    def close(self) -> None:
        for unsubscribe in self._waiting.values():
            unsubscribe()
