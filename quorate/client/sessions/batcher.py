"""Batch the pending acquisitions of one session into a few long polls.

Invariants:
- Acquisitions that arrive while a request is unanswered are sent together in the next request. A single acquisition is
  sent immediately.
- A waiting acquisition is resent with the same key until it has a result, so it keeps its queue position if a peer
  fails.
"""

import asyncio
from itertools import islice
from typing import Protocol

from quorate.api import sessions as sessions_api
from quorate.api.sessions import MAX_BATCH_SIZE, BatchAcquireRequest, BatchItemInfo, BatchItemRequest
from quorate.client.protocol.failover import PEER_TIMEOUT_S
from quorate.client.protocol.messages import ClientRequest, build_request
from quorate.client.transport.http import LONG_POLL_S, HttpTransport
from quorate.errors import ConnectError

POLL_TTL_FRACTION = 1 / 2
"""The long-poll duration and the additional per-peer timeout, each as a fraction of the TTL.

A waiter therefore leaves a dead peer by the time the session of a holder on the same host expires.
"""
STATUS_HELD = 200
STATUS_WAITING = 202


class PendingAcquire(Protocol):
    """An acquisition that is waiting for its result."""

    key: str
    poll_interval_s: float
    """Maximum time between confirmations that the acquisition is still waiting."""

    @property
    def has_ended(self) -> bool:
        """Whether the caller has abandoned the acquisition."""
        ...

    def build_request(self) -> BatchItemRequest:
        """Build this acquisition's item of the next batch request."""
        ...

    def on_result(self, result: BatchItemInfo) -> None: ...

    def fail(self, error: Exception) -> None:
        """Handle the failure of the batch request."""


class BatcherSession(Protocol):
    transport: HttpTransport
    id: str
    ttl_s: float


class AcquireBatcher:
    """Sends and resends the pending acquisitions of a session, indexed by idempotency key. Not thread-safe."""

    def __init__(self, session: BatcherSession) -> None:
        self._session = session
        self._queued: dict[str, PendingAcquire] = {}
        """Acquisitions for the next request."""
        self._requests: dict[asyncio.Task[None], dict[str, PendingAcquire]] = {}
        """In-flight requests and their acquisitions."""
        self._unanswered: asyncio.Task[None] | None = None
        """The request that has not received its first response line yet."""

    def add(self, waiter: PendingAcquire) -> None:
        self._queued[waiter.key] = waiter
        self._flush()

    async def close(self) -> None:
        closed = ConnectError("the client was closed while waiting for a lock")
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
        """Send one batch and process its response."""
        request = asyncio.current_task()
        assert request is not None
        waiters = self._requests[request] = self._collect_batch()

        def on_lines(lines: list[bytes]) -> None:
            self._on_response(request)
            for line in lines:
                _deliver(waiters, sessions_api.ACQUIRE.decode(line))

        try:
            if waiters:
                await self._session.transport.long_poll(self._build_request(waiters), on_lines)
        except Exception as error:  # noqa: BLE001  # every error must reach the waiters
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
        """Take the queued acquisitions and absorb every in-flight request that is no larger, smallest first.

        As in a binary counter, this keeps the number of open requests logarithmic.
        """
        batch = dict(islice(self._queued.items(), MAX_BATCH_SIZE))
        for key in batch:
            del self._queued[key]
        for request, waiters in sorted(self._requests.items(), key=lambda item: len(item[1])):
            if len(waiters) <= len(batch) <= MAX_BATCH_SIZE - len(waiters):
                request.cancel()
                batch |= waiters
                waiters.clear()
        return {key: waiter for key, waiter in batch.items() if not waiter.has_ended}

    def _build_request(self, waiters: dict[str, PendingAcquire]) -> ClientRequest:
        peer_timeout_s = min(PEER_TIMEOUT_S, self._session.ttl_s * POLL_TTL_FRACTION)
        wait_s = min(LONG_POLL_S, peer_timeout_s, *[waiter.poll_interval_s for waiter in waiters.values()])
        body = BatchAcquireRequest([waiter.build_request() for waiter in waiters.values()], wait_s)
        return build_request(
            sessions_api.ACQUIRE, self._session.id, body=body, wait_s=wait_s, peer_timeout_s=peer_timeout_s
        )


def _deliver(waiters: dict[str, PendingAcquire], result: BatchItemInfo) -> None:
    waiter = waiters.get(result.key)
    if waiter is not None:
        if result.status != STATUS_WAITING:
            del waiters[result.key]
        waiter.on_result(result)


def _fail(waiters: dict[str, PendingAcquire], error: Exception) -> None:
    failed = list(waiters.values())
    waiters.clear()
    for waiter in failed:
        waiter.fail(error)
