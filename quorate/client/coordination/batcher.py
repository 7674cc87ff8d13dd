"""All that one session waits for, on as few connections as can be.

Laws:
- Whatever is asked for while a request is being placed comes with the next one. So a thousand who come at once cost
  what a few cost, and who comes alone does not wait.
- Who waits is asked for again under its own key until it is told how that ended: a peer that dies costs a repetition,
  and nobody his place.
"""

import asyncio
from itertools import islice
from typing import Any, Protocol

import msgspec

from quorate.client.protocol.failover import PEER_TIMEOUT_S
from quorate.client.protocol.messages import ClientRequest, Effect
from quorate.client.transport.http import LONG_POLL_S, HttpTransport
from quorate.errors import ConnectError

MAX_BATCH_SIZE = 1_000
"""As many as a peer takes at once."""
POLL_TTL_FRACTION = 1 / 2
"""Of the TTL: for so long a peer is asked to hold a request back, and for as long again its answer is waited for. So
who waits at a peer that died without a word has left it when the holder who died with it has lost his place."""
STATUS_HELD = 200
STATUS_WAITING = 202


class AcquireResult(msgspec.Struct, frozen=True):
    """What became of one request: it holds what it asked for, it waits, or `problem` says why it does not."""

    key: str
    status: int
    fences: dict[str, int] = {}
    problem: dict[str, Any] = {}


_read = msgspec.json.Decoder(AcquireResult).decode


class PendingAcquire(Protocol):
    """A request for a place, on its way to its turn."""

    key: str
    poll_interval_s: float
    """It wants to hear this often that it waits still."""

    @property
    def has_ended(self) -> bool:
        """Nobody wants it any more."""
        ...

    def build_request(self) -> dict[str, Any]:
        """As it is sent now."""
        ...

    def on_result(self, told: AcquireResult) -> None: ...

    def fail(self, error: Exception) -> None:
        """No peer can say."""


class BatcherSession(Protocol):
    transport: HttpTransport
    id: str
    ttl_s: float


class AcquireBatcher:
    """Used from one event loop. Waiters by key, everywhere."""

    def __init__(self, session: BatcherSession) -> None:
        self._session = session
        self._queued: dict[str, PendingAcquire] = {}
        """To be asked for with the next request."""
        self._requests: dict[asyncio.Task[None], dict[str, PendingAcquire]] = {}
        """Under way, with those who wait on each."""
        self._unanswered: asyncio.Task[None] | None = None
        """The one that nobody has answered yet."""

    def add(self, waiter: PendingAcquire) -> None:
        self._queued[waiter.key] = waiter
        self._flush()

    async def close(self) -> None:
        closed = ConnectError("the client was closed while this was waited for")
        for waiters in (self._queued, *self._requests.values()):
            _fail(waiters, closed)
        requests = list(self._requests)
        for request in requests:
            request.cancel()
        await asyncio.gather(*requests, return_exceptions=True)

    def _flush(self) -> None:
        if self._unanswered is None and self._queued:
            self._unanswered = asyncio.get_running_loop().create_task(self._run())

    async def _run(self) -> None:
        """One request, to the end of its answer."""
        request = asyncio.current_task()
        assert request is not None
        waiters = self._requests[request] = self._collect_batch()

        def take(lines: list[bytes]) -> None:
            self._on_response(request)
            for line in lines:
                _deliver(waiters, _read(line))

        try:
            if waiters:
                await self._session.transport.long_poll(self._build_request(waiters), take)
        except Exception as error:  # noqa: BLE001  # whatever it is, those who wait have to hear of it
            _fail(waiters, error)
        finally:
            del self._requests[request]
            self._queued |= waiters
            self._on_response(request)

    def _on_response(self, request: asyncio.Task[None]) -> None:
        if self._unanswered is request:
            self._unanswered = None
        self._flush()

    def _collect_batch(self) -> dict[str, PendingAcquire]:
        """Who has come; and who waits on requests that are no larger than what is gathered by then, the smallest first.
        So no two are of one size, and there are few."""
        coming = dict(islice(self._queued.items(), MAX_BATCH_SIZE))
        for key in coming:
            del self._queued[key]
        for request, waiters in sorted(self._requests.items(), key=lambda one: len(one[1])):
            if len(waiters) <= len(coming) <= MAX_BATCH_SIZE - len(waiters):
                request.cancel()
                coming |= waiters
                waiters.clear()
        return {key: waiter for key, waiter in coming.items() if not waiter.has_ended}

    def _build_request(self, waiters: dict[str, PendingAcquire]) -> ClientRequest:
        patience_s = min(PEER_TIMEOUT_S, self._session.ttl_s * POLL_TTL_FRACTION)
        wait_s = min(LONG_POLL_S, patience_s, *[waiter.poll_interval_s for waiter in waiters.values()])
        body = {"requests": [waiter.build_request() for waiter in waiters.values()], "wait": wait_s}
        path, encoded = f"/v1/sessions/{self._session.id}/acquire", msgspec.json.encode(body)
        return ClientRequest("POST", path, Effect.SAFE, body=encoded, wait_s=wait_s, peer_timeout_s=patience_s)


def _deliver(waiters: dict[str, PendingAcquire], told: AcquireResult) -> None:
    waiter = waiters.get(told.key)
    if waiter is not None:
        if told.status != STATUS_WAITING:
            del waiters[told.key]
        waiter.on_result(told)


def _fail(waiters: dict[str, PendingAcquire], error: Exception) -> None:
    failed = list(waiters.values())
    waiters.clear()
    for waiter in failed:
        waiter.fail(error)
