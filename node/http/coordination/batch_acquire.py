"""Many places asked for at once, and all their turns told on one connection.

Laws:
- Each request has a line at once: it holds what it asked for, it waits, or why it has no place. Who waits has a second
  line when its turn comes. Whose second line has not come when the answer ends still waits, and asks again under its
  key.
- What a request costs does not depend on how many others wait: one operation when it comes, one line when it is served.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from aiohttp import web

from quorate.consensus.protocol.commands import Acquire, Done, Outcome
from quorate.consensus.replica.waiters import GONE, WaitResult
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import ProblemError, invalid_field, problem_from_outcome
from quorate.node.http.coordination.acquire import build_acquire, parse_acquire, require_fences
from quorate.node.http.coordination.owners import resolve_session
from quorate.node.http.request import HttpRequest
from quorate.node.http.response import NDJSON
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.task_info import encode
from quorate.node.wire.lock_model import BatchAcquireRequest, BatchItemInfo, BatchItemRequest

GRANTED = 200
WAITING = 202
BATCH_SIZE = 200
"""A thousand must not hold up the loop: it gets its turn after so many."""
PEER_REJECTIONS = frozenset({"overloaded", "window"})
"""Refusals that say nothing of what was asked for, beside all that no peer without a majority can do: the whole request
is refused then, and asked again elsewhere."""


class _BatchItem(NamedTuple):
    key: str
    command: Acquire


async def acquire_many(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    asked = decode(await call.json_body(), BatchAcquireRequest)
    if len({one.key for one in asked.requests}) < len(asked.requests):
        raise invalid_field("requests", "a key stands here twice; give every request one of its own")
    session = await resolve_session(service, call, call.path_param)
    turns = _BatchAcquisition(service, call, session)
    with service.waiters.reserve(len(asked.requests)):
        try:
            for start in range(0, len(asked.requests), BATCH_SIZE):
                await turns.submit(asked.requests[start : start + BATCH_SIZE])
            return await turns.respond(call.clamp_wait_s(asked.wait))
        finally:
            turns.close()


class _BatchAcquisition:
    def __init__(self, service: HttpService, call: HttpRequest, session: str) -> None:
        self._service = service
        self._request = call
        self._session = session
        self._lines: list[bytes] = []
        """Not written yet."""
        self._wakeup = asyncio.Event()
        self._waiting: dict[int, Callable[[], None]] = {}
        """How to stop waiting, by the number of the request."""
        self._batch_problem: ProblemError | None = None
        """Of the whole."""

    async def submit(self, requests: Sequence[BatchItemRequest]) -> None:
        """Until each has its place, or cannot have one. Raises Problem."""
        asked = [one for request in requests if (one := self._parse(request))]
        coordination, timeout_s = self._service.peer.machine.coordination, self._request.timeout_s()
        if any(coordination.waiting_request(one.command) for one in asked):
            # Who comes again costs the log nothing. That this peer is not cut off is made sure of.
            await self._service.gateway.read_index(timeout_s)
        new = []
        for one in asked:
            if number := self._service.peer.machine.coordination.waiting_request(one.command):
                self._wait(one, number)
            else:
                new.append(one)
        await self._service.gateway.propose_many(
            [one.command for one in new], lambda number, outcome: self._on_outcome(new[number], outcome), timeout_s
        )
        if self._batch_problem is not None:
            raise self._batch_problem

    def _parse(self, request: BatchItemRequest) -> _BatchItem | None:
        """None: it is told what is wrong with it."""
        try:
            self._request.authorize(request.namespace)
            asked, terms = parse_acquire(request.kind, bytes(request.body))
            if asked.session is not None or asked.ttl is not None:
                raise invalid_field("session", "it stands in the path, and has its ttl; leave both out")
        except ProblemError as problem:
            self._reject(request.key, problem)
            return None
        address = (request.kind, request.namespace, request.name)
        party = (self._session, asked.owner or "")
        return _BatchItem(
            request.key, build_acquire(request.kind, address, asked, terms, party, request.key, self._request.principal)
        )

    def _on_outcome(self, asked: _BatchItem, outcome: Outcome) -> None:
        """In the step of the peer that has carried it out."""
        if isinstance(outcome, Done):
            number, *fences = map(int, outcome.value)
            if fences:
                self._emit(BatchItemInfo(asked.key, GRANTED, dict(zip(asked.command.names, fences, strict=True))))
            else:
                self._wait(asked, number)
            return
        problem = problem_from_outcome(outcome)
        if problem.status >= 500 or problem.kind in PEER_REJECTIONS:
            self._batch_problem = problem
        else:
            self._reject(asked.key, problem)

    def _wait(self, asked: _BatchItem, number: int) -> None:
        self._emit(BatchItemInfo(asked.key, WAITING))
        self._waiting[number] = lambda: None  # its turn may have come already
        stop = self._service.peer.waiters.wait(number, partial(self._on_result, asked, number))
        if number in self._waiting:
            self._waiting[number] = stop

    def _on_result(self, asked: _BatchItem, number: int, turn: WaitResult) -> None:
        del self._waiting[number]
        if turn is GONE:  # nobody can say how; who asks again under its key is told how things are
            self._wakeup.set()
            return
        command = asked.command
        address = (command.kind, command.namespace, command.names[0])
        try:
            fences = require_fences(self._service, number, turn, address, self._session)
        except ProblemError as problem:
            self._reject(asked.key, problem)
        else:
            self._emit(BatchItemInfo(asked.key, GRANTED, fences))

    def _reject(self, key: str, problem: ProblemError) -> None:
        self._emit(BatchItemInfo(key, problem.status, problem=problem.to_info()))

    def _emit(self, told: BatchItemInfo) -> None:
        self._lines.append(encode(told) + b"\n")
        self._wakeup.set()

    # --- telling ------------------------------------------------------------------------------------------------------

    async def respond(self, wait_s: float) -> web.StreamResponse:
        index = self._service.peer.machine.index
        if not self._waiting or wait_s <= 0:
            return self._service.responses.build(self._drain(), NDJSON, index=index)
        headers = {**self._service.responses.common_headers, "Content-Type": NDJSON, "Quorate-Index": str(index)}
        response = web.StreamResponse(headers=headers)
        await response.prepare(self._request.raw)
        loop = asyncio.get_running_loop()
        until = loop.time() + wait_s
        over = loop.call_later(wait_s, self._wakeup.set)
        stopping = self._service.shutdown
        try:
            with stopping.subscribe(self._wakeup.set):
                while self._waiting and loop.time() < until and not stopping.is_set:
                    await self._wakeup.wait()
                    self._wakeup.clear()
                    await response.write(self._drain())
        finally:
            over.cancel()
        await response.write_eof(self._drain())
        return response

    def _drain(self) -> bytes:
        """Lines to be written now."""
        taken, self._lines = b"".join(self._lines), []
        return taken

    def close(self) -> None:
        for stop in self._waiting.values():
            stop()
