"""Combine the pending lock requests of one session into batches, each of which is sent as one HTTP long poll.

Invariants:
- A lock request is sent immediately, unless the server has not yet begun to respond to the previous batch. Lock
  requests that are made in the meantime are sent together in the next batch.
- A lock request is resent with the same idempotency key until it succeeds or fails, so it keeps its position in the
  lock's wait queue if a peer fails. An outage fails only the requests whose callers have no time left.
"""

from collections.abc import Callable
from itertools import islice
from typing import Protocol

from quorate.api import sessions as sessions_api
from quorate.api.sessions import MAX_BATCH_SIZE, BatchAcquireRequest, BatchItemInfo, BatchItemRequest
from quorate.client.protocol.failover import PEER_TIMEOUT_S, is_outage
from quorate.client.protocol.messages import ClientRequest, build_request
from quorate.client.transport.backend import BackgroundTask
from quorate.client.transport.http import LONG_POLL_S, HttpTransport
from quorate.errors import ConnectError, QuorateError

POLL_TTL_FRACTION = 1 / 3
"""The duration of one long poll for a lock, as a fraction of the session TTL.

The client gives up on a silent peer after twice this duration, and may first complete one poll on a peer that has lost
its quorum. That adds up to one TTL. A dead holder's lock also takes about one TTL to expire, so a waiter reaches a
working peer in time even if the holder and the peer fail together.
"""
STATUS_HELD = 200
STATUS_WAITING = 202


class Waiter(Protocol):
    """A lock request whose caller is waiting for the outcome. `Acquisition` documents the members."""

    key: str
    poll_interval_s: float
    has_ended: bool

    @property
    def remaining_s(self) -> float: ...
    def build_request(self) -> BatchItemRequest: ...
    def on_result(self, result: BatchItemInfo) -> None: ...
    def settle(self, outcome: Exception) -> None: ...


Batch = dict[str, Waiter]
"""Lock requests by idempotency key."""


class AcquireBatcher:
    """Sends a session's lock requests in batches, and resends each until it is granted or fails. Not thread-safe."""

    def __init__(self, transport: HttpTransport, ttl_s: float, get_session_id: Callable[[], str]) -> None:
        self._transport = transport
        self._ttl_s = ttl_s
        self._get_session_id = get_session_id
        self._is_inherited = False
        """Whether the session belongs to the parent of this process, so that no request may be sent."""
        self._queued: Batch = {}
        """The lock requests to send in the next batch."""
        self._requests: dict[BackgroundTask, Batch] = {}
        """The HTTP requests in flight, each with the lock requests that it carries."""
        self._unanswered_request: BackgroundTask | None = None
        """The HTTP request to which the server has not yet begun to respond, if any."""

    def add(self, waiter: Waiter) -> None:
        self._queued[waiter.key] = waiter
        self._flush()

    async def close(self) -> None:
        """Fail all waiters, and cancel the HTTP requests."""
        closed = ConnectError("the client was closed while waiting for a lock")
        for waiters in (self._queued, *self._requests.values()):
            _fail(waiters, closed)
        requests = set(self._requests)
        if self._unanswered_request is not None:
            requests.add(self._unanswered_request)  # It enters `_requests` only when its background task starts.
            self._unanswered_request = None
        await self._transport.backend.cancel(requests)

    def disown(self) -> None:
        """In a forked child, send nothing more, because the session remains with the parent."""
        self._is_inherited = True

    def _flush(self) -> None:
        """Start sending the queued lock requests, unless the previous batch has no response yet."""
        if self._unanswered_request is None and self._queued and not self._is_inherited:
            self._unanswered_request = self._transport.backend.spawn(self._run)

    async def _run(self) -> None:
        """Send one batch of lock requests, and pass each result to the caller that is waiting for it.

        `_flush` has stored this background task in `_unanswered_request`. When the long poll ends or is cancelled, the
        lock requests that still have no outcome are queued for the next batch.
        """
        request = self._unanswered_request
        # Ctrl-C can interrupt `_flush` after it has spawned this task and before it has stored it. The field is then
        # None, or holds a later task. If that task is in `_requests`, it has already taken a batch.
        if request is None or request in self._requests:
            return
        waiters = self._collect_batch()
        self._requests[request] = waiters

        def on_lines(lines: list[bytes]) -> None:
            """Pass the results in a part of the streamed response, one per line, to their waiters."""
            self._on_response(request)
            for result in map(sessions_api.ACQUIRE.decode, lines):
                waiter = waiters.get(result.key)
                if waiter is None:  # It already has an outcome, or `_collect_batch` has moved it to another batch.
                    continue
                if result.status != STATUS_WAITING:
                    del waiters[result.key]
                waiter.on_result(result)

        try:
            if waiters:
                await self._poll(waiters, on_lines)
        except Exception as error:  # noqa: BLE001  # every error must reach the waiters
            _fail(waiters, error)
        finally:
            del self._requests[request]
            self._queued |= waiters  # Those that are still waiting join the next batch.
            self._on_response(request)

    async def _poll(self, waiters: Batch, on_lines: Callable[[list[bytes]], None]) -> None:
        """Send one long poll. During an outage, fail only the waiters that have no time left.

        The others stay in `waiters`, and `_run` queues them again after the pause in `tolerate_outage`. That method
        raises the error instead if the client is closed or has never reached the cluster.
        """
        try:
            await self._transport.long_poll(self._build_request(waiters), on_lines)
        except QuorateError as error:
            if not is_outage(error):
                raise
            timed_out = [key for key, waiter in waiters.items() if not waiter.remaining_s]
            for key in timed_out:
                waiters.pop(key).settle(error)
            if waiters:
                await self._transport.tolerate_outage(error)

    def _on_response(self, request: BackgroundTask) -> None:
        """Let the next batch start, because an HTTP request has begun to respond or has ended."""
        if self._unanswered_request is request:
            self._unanswered_request = None
        self._flush()

    def _collect_batch(self) -> Batch:
        """Build the next batch of lock requests, and merge smaller batches that are still waiting into it.

        Each waiting batch occupies one HTTP connection. Starting with the smallest, every batch that is no larger than
        the new one is cancelled, and its lock requests move to the new batch. The number of connections thus grows only
        logarithmically with the number of lock requests.
        """
        batch = dict(islice(self._queued.items(), MAX_BATCH_SIZE))
        for key in batch:
            del self._queued[key]
        for request, waiters in sorted(self._requests.items(), key=lambda item: len(item[1])):
            if len(waiters) <= len(batch) and len(batch) + len(waiters) <= MAX_BATCH_SIZE:
                request.cancel()
                batch |= waiters
                waiters.clear()  # Otherwise, the cancelled `_run` would queue them a second time.
        return {key: waiter for key, waiter in batch.items() if not waiter.has_ended}

    def _build_request(self, waiters: Batch) -> ClientRequest:
        """Build the long poll for a batch. The peer may delay its response by `wait_s`.

        After a further `peer_timeout_s`, the client tries the next peer. `POLL_TTL_FRACTION` limits both times.
        """
        peer_timeout_s = min(PEER_TIMEOUT_S, self._ttl_s * POLL_TTL_FRACTION)
        wait_s = min(LONG_POLL_S, peer_timeout_s, *[waiter.poll_interval_s for waiter in waiters.values()])
        body = BatchAcquireRequest([waiter.build_request() for waiter in waiters.values()], wait_s)
        return build_request(
            sessions_api.ACQUIRE, self._get_session_id(), body=body, wait_s=wait_s, peer_timeout_s=peer_timeout_s
        )


def _fail(waiters: Batch, error: Exception) -> None:
    for key in list(waiters):
        waiters.pop(key).settle(error)
