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
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from aiohttp import web

from quorate.api import locks as api
from quorate.api import sessions as sessions_api
from quorate.api.endpoint import NDJSON
from quorate.api.locks import AcquireRequest, GrantInfo
from quorate.api.sessions import BatchAcquireRequest, BatchItemInfo, BatchItemRequest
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
from quorate.node.http.gateway import Wakeup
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
    request_id, *granted = map(int, outcome.value)
    fences = dict(zip(command.names, granted, strict=True)) if granted else {}
    if not fences:
        result = await _wait(service, request, owner, request_id, request.queue_wait_s(body.wait))
        fences = {} if result is None else require_fences(service, request_id, result, command)
    coordination = service.peer.machine.coordination
    tickets = coordination.tickets_of(request_id)
    session = coordination.sessions.get(owner.session)
    if session is None or not (fences or tickets):
        raise no_session(owner.session)
    if not fences:
        request.status = 202
        ahead = coordination.ahead_of(tickets[-1])
        return GrantInfo(command.names[0], None, {}, owner.session, owner.name, expires_in(service, session), ahead)
    name, fence = next(iter(fences.items()))
    expires_s = expires_in(service, session, tickets) if tickets else 0.0  # If nothing is held, the lock has expired.
    return GrantInfo(name, fence, fences, owner.session, owner.name, expires_s)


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


def require_fences(service: HttpService, request_id: int, result: WaitResult, command: Acquire) -> dict[str, int]:
    """Return the fencing token of each acquired lock by name. Raise `ProblemError` if the acquisition failed."""
    if result.kind == "granted" and (tickets := service.peer.machine.coordination.tickets_of(request_id)):
        return {ticket.name: ticket.fence for ticket in tickets}
    if result.kind == "lost":
        raise no_session(command.lease)
    reason, message = _FAILURES.get(result.kind, _FAILURES["released"])
    raise ProblemError(409, reason, f"{command.kind} {command.names[0]!r}: {message.format(result.detail)}")


async def _wait(
    service: HttpService, request: HttpRequest, owner: ResolvedOwner, request_id: int, wait_s: float
) -> WaitResult | None:
    """Return the result of a queued request, or None if it has none after `wait_s`. Renew an implicit session."""
    now = asyncio.get_running_loop().time
    session = service.peer.machine.coordination.sessions.get(owner.session)
    deadline = now() + wait_s
    interval_s = session.ttl_ms / 1000 * RENEWAL_FRACTION if session and owner.has_implicit_session else math.inf
    while True:
        remaining_s = deadline - now()
        result = await service.waiters.wait_for_result(request_id, min(remaining_s, interval_s))
        if result is not None or remaining_s <= interval_s or service.waiters.is_stopping:
            return result
        try:
            await service.gateway.renew_session(owner.session, request.timeout_s())
        except ProblemError as problem:
            if problem.status == 404:  # Without a quorum, the cluster cannot expire the session either.
                raise


_FAILURES: Final = {
    "abandoned": ("held", "it was still held by another owner when the wait timed out"),
    "overdue": ("overdue", "the maximum hold time has expired"),
    "deadlock": ("deadlock", "waiting would cause a deadlock: {}"),
    "broken": ("broken", "it was force-released by an operator: {}"),
    "released": ("withdrawn", "the request was withdrawn"),
}
"""The error code and message for each way in which acquiring a lock or other primitive can fail."""


GRANTED = 200
WAITING = 202
BATCH_SIZE = 200
"""Number of lock requests to process before yielding to the event loop."""
PEER_REJECTIONS = frozenset({"overloaded", "window"})
"""Rejections caused by this peer's load.

Like 5xx errors, they fail the whole batch so that it is retried elsewhere.
"""


@route(sessions_api.ACQUIRE)
async def acquire_many(service: HttpService, request: HttpRequest, body: BatchAcquireRequest) -> web.StreamResponse:
    if len({item.key for item in body.requests}) < len(body.requests):
        raise invalid_field(
            "requests", "the batch contains a duplicate idempotency key; give each request a unique `key`"
        )
    batch = _BatchAcquisition(service, request)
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


@dataclass
class _BatchAcquisition:
    service: HttpService
    request: HttpRequest
    _lines: list[bytes] = field(default_factory=list)
    _wakeup: Wakeup = field(default_factory=Wakeup)
    _waiting: dict[int, Callable[[], None]] = field(default_factory=dict)
    """For each waiting lock request, by ID, the function that cancels the subscription to its result."""
    _batch_problem: ProblemError | None = None

    async def submit(self, items: Sequence[BatchItemRequest]) -> None:
        """Propose the batch's lock requests to the cluster, and return once each is granted, queued or rejected."""
        commands = list[Acquire]()
        new = list[Acquire]()
        for item in items:
            try:
                commands.append(self._parse(item))
            except AccessDeniedError as denial:
                self.reject(item.key, forbidden(denial))
            except ProblemError as problem:
                self.reject(item.key, problem)
        peer = self.service.peer
        gateway = self.service.gateway
        timeout_s = self.request.timeout_s()
        if any(map(peer.machine.coordination.waiting_request, commands)):
            # A repeated request needs no log entry. The read confirms that this peer still has quorum.
            await gateway.read_index(timeout_s)
        for command in commands:
            if number := peer.machine.coordination.waiting_request(command):
                self._wait(command, number)
            else:
                new.append(command)
        await gateway.propose_many(new, lambda position, outcome: self._on_outcome(new[position], outcome), timeout_s)
        if self._batch_problem is not None:
            raise self._batch_problem

    def _parse(self, item: BatchItemRequest) -> Acquire:
        self.request.authorize(item.namespace)
        body, options = parse_acquire(item.kind, bytes(item.body))
        if body.session is not None or body.ttl is not None:
            detail = "all requests in a batch use the session in the URL; remove `session` and `ttl` from the request"
            raise invalid_field("session", detail)
        address = (item.kind, item.namespace, item.name)
        owner = (self.request.path_param, body.owner or "")
        return build_acquire(address, body, options, owner, item.key, self.request.principal)

    def _on_outcome(self, command: Acquire, outcome: Outcome) -> None:
        """Handle the result of one acquire command. This runs in the same `Peer.step()` call that applied it."""
        if isinstance(outcome, Done):
            number, *fences = map(int, outcome.value)
            if fences:
                self._emit(BatchItemInfo(command.key, GRANTED, dict(zip(command.names, fences, strict=True))))
            else:
                self._wait(command, number)
        elif (problem := problem_from_outcome(outcome)).status >= 500 or problem.kind in PEER_REJECTIONS:
            self._batch_problem = problem
        else:
            self.reject(command.key, problem)

    def _wait(self, command: Acquire, number: int) -> None:
        self._emit(BatchItemInfo(command.key, WAITING))
        self._waiting[number] = lambda: None  # Placeholder, because the callback may run immediately.
        unsubscribe = self.service.peer.replica.waiters.wait(number, partial(self._on_result, command, number))
        if number in self._waiting:
            self._waiting[number] = unsubscribe

    def _on_result(self, command: Acquire, number: int, result: WaitResult) -> None:
        del self._waiting[number]
        if result is GONE:  # The result is unknown. The client learns it by repeating the request.
            self._wakeup.set()
            return
        try:
            self._emit(BatchItemInfo(command.key, GRANTED, require_fences(self.service, number, result, command)))
        except ProblemError as problem:
            self.reject(command.key, problem)

    def reject(self, key: str, problem: ProblemError) -> None:
        self._emit(BatchItemInfo(key, problem.status, problem=problem.to_info()))

    def _emit(self, info: BatchItemInfo) -> None:
        self._lines.append(encode(info) + b"\n")
        self._wakeup.set()

    async def respond(self, wait_s: float) -> web.StreamResponse:
        index = self.service.peer.machine.index
        if not self._waiting or wait_s <= 0:
            return self.service.responses.build(self._drain(), NDJSON, index=index)
        response = self.service.responses.stream(NDJSON, index)
        await response.prepare(self.request.raw)
        with self.service.waiters.time_limit(wait_s, self._wakeup.expire):
            while self._waiting and not self._wakeup.has_expired:
                await self._wakeup.consume()
                await response.write(self._drain())
        await response.write_eof(self._drain())
        return response

    def _drain(self) -> bytes:
        data = b"".join(self._lines)
        self._lines = []
        return data

    def close(self) -> None:
        for unsubscribe in self._waiting.values():
            unsubscribe()
