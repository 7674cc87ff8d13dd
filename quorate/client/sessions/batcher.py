"""Combine the pending lock acquisitions of one session into a few long-poll HTTP requests.

Invariants:
- An acquisition is sent immediately, unless an earlier HTTP request is still awaiting its first response. The
  acquisitions that arrive in the meantime are sent together in the next request.
- A waiting acquisition is resent with the same idempotency key until it has a result, so it keeps its position in the
  lock's wait queue if a peer fails.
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
"""The fraction of the session TTL that a long poll may last. The peer then has the same time again to respond.

A client that waits for a lock therefore switches away from a dead peer within one TTL. If the lock's holder died
together with that peer, this is about when the lock becomes free.
"""
STATUS_HELD = 200
STATUS_WAITING = 202


class PendingAcquire(Protocol):
    """An acquisition that is waiting for its result."""

    key: str
    poll_interval_s: float
    """Maximum seconds between the polls that check whether this lock request is still waiting."""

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
        """Build the next batch from the queued lock acquisitions, and merge smaller open HTTP requests into it.

        Starting with the smallest, each open request that is no larger than the batch is cancelled, and its
        acquisitions join the batch. The number of open requests thus grows only logarithmically with the number of
        waiters.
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
