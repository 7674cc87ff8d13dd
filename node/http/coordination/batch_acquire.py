"""`POST /v1/sessions/{id}/acquire`: requests many locks or other primitives and streams the results as NDJSON.

Invariants:
- Each lock request immediately gets a response line: granted, waiting or failed. A waiting request gets a second line
  with its result. If the stream ends before that, the request stays queued, and the client resumes waiting by sending
  it again with the same idempotency key.
- Each lock request costs one log command and at most two lines, regardless of how many others are waiting.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from aiohttp import web

from quorate.api import sessions as api
from quorate.api.endpoint import NDJSON
from quorate.api.sessions import BatchAcquireRequest, BatchItemInfo, BatchItemRequest
from quorate.consensus.protocol.commands import Acquire, Done, Outcome
from quorate.consensus.replica.waiters import GONE, WaitResult
from quorate.node.admission.errors import ProblemError, forbidden, invalid_field, problem_from_outcome
from quorate.node.admission.locks import build_acquire, parse_acquire
from quorate.node.http.coordination.acquire import require_fences
from quorate.node.http.coordination.owners import authorize_session
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import encode
from quorate.node.http.service import HttpService
from quorate.node.security.authorization import AccessDeniedError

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


@route(api.ACQUIRE)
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
        return _BatchItem(
            entry.key, build_acquire(entry.kind, address, body, options, owner, entry.key, self._request.principal)
        )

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
