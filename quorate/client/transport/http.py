"""The HTTP transport, which sends every request of the client.

Each request is tried on one peer after another, as `Failover` directs, so a dead, frozen or leaderless peer delays a
request but does not lose it.
"""

import warnings
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import closing
from functools import partial
from typing import Protocol, TypeVar, Unpack

import msgspec

from quorate.api import events as events_api
from quorate.api.cluster import LIVEZ
from quorate.api.endpoint import Endpoint, PathParameter
from quorate.api.shards import SHARD_HEADER
from quorate.api.tasks import LINKS_HEADER
from quorate.client.protocol.failover import (
    PEER_TIMEOUT_S,
    Failover,
    RequestAttempt,
)
from quorate.client.protocol.messages import ClientRequest, ClientResponse, Query, RequestOptions, build_request
from quorate.client.protocol.settings import ConnectionSettings
from quorate.client.protocol.sse import START_OF_LOG, Event, EventReader
from quorate.client.transport.backend import Backend, ResponseStream
from quorate.client.transport.routing import ShardRouter
from quorate.client.transport.streams import AsyncStream
from quorate.client.transport.transfers import watch_transfer
from quorate.connections import UnreachableError
from quorate.connections.tls_errors import explain_rejected_client
from quorate.errors import ConnectError, IncompleteListWarning


class HasCursor(Protocol):
    """A page of a list response."""

    cursor: str | None


T = TypeVar("T")
PageT = TypeVar("PageT", bound=HasCursor)

MAX_RESPONSE_BYTES = 512 * 1024 * 1024
"""Upper bound on a response body, far above the size of 10,000 tasks with their results."""
MAX_LINE_BYTES = 4 * 1024 * 1024
LONG_POLL_S = 5.0
"""Duration of one long poll. Longer waits are split so that the client notices a frozen peer."""
RESPONSE_MARGIN_S = 1.5
"""Seconds by which the deadline sent to the server precedes the client's own deadline.

This leaves the server time to report why a request failed before the client times out.
"""
STREAM_READ_TIMEOUT_S = 45.0
"""Seconds of silence after which an event stream counts as broken. A healthy server sends keepalives more often."""
MIN_TRANSFER_BYTES_PER_S = 10_000
"""A slower transfer is abandoned even though its peer responds to other requests."""
REOPEN_PAUSE_S = 0.25
SILENT_S = 0.5
"""An attempt that fails later than this was not refused at once, so the peer's whole site may be unreachable."""


class HttpTransport:
    """Sends API requests with failover. Not thread-safe.

    Args:
        backend: The HTTP library and clock.
        settings: Endpoints and credentials.
        timeout_s: Time allowed per request, including failover.
        connect_s: Time allowed while no peer is reachable.
    """

    def __init__(self, backend: Backend, settings: ConnectionSettings, timeout_s: float, connect_s: float) -> None:
        self.backend = backend
        self._settings = settings
        self.router = ShardRouter(backend, settings, self._send_to)
        self._headers = {"Authorization": f"Bearer {settings.token}"} if settings.token else {}
        self._headers[LINKS_HEADER] = "link"  # Large results are downloaded without base64, and only on demand.
        self.island: tuple[str, ...] = ()
        """The peers on the responding peer's side of a network partition, or empty if that peer had a quorum."""
        self.timeout_s = timeout_s
        self._connect_s = connect_s

    async def close(self) -> None:
        await self.router.close()
        await self.backend.close()
        self.router.reset()

    async def call(self, endpoint: Endpoint[T], parameter: PathParameter = "", **options: Unpack[RequestOptions]) -> T:
        """Call an endpoint with failover and return its decoded response, or raise a `QuorateError`."""
        response = await self.send(build_request(endpoint, parameter, **options))
        return endpoint.decode(response.body)

    def paginate(
        self, endpoint: Endpoint[PageT], items: Callable[[PageT], Sequence[T]], query: Query, parameter: str = ""
    ) -> AsyncStream[T]:
        """Iterate over the `items` of every page of a list endpoint. No connection is held between pages."""

        async def pages() -> AsyncGenerator[Sequence[T], None]:
            shard, cursor, reported = "", None, set[str]()
            while True:
                request = build_request(endpoint, parameter, query={**query, "cursor": cursor}, shard=shard)
                response = await self.send(request)
                page = endpoint.decode(response.body)
                unreachable = getattr(page, "unreachable_shards", None)
                if not isinstance(unreachable, dict):  # The cursor is valid in one shard.
                    shard = response.headers.get(SHARD_HEADER, "")
                elif unreachable.keys() - reported:
                    reported.update(unreachable)
                    warnings.warn(IncompleteListWarning(unreachable), stacklevel=1)
                yield items(page)
                if not (cursor := page.cursor):
                    return

        return AsyncStream(pages())

    async def stream_lines(self, request: ClientRequest) -> AsyncGenerator[list[bytes], None]:
        """Yield the lines of a streaming response. Raise `OSError` if the connection breaks."""
        head, response = await self._open(request)
        reader = _LineReader(head.endpoint)
        try:
            while chunk := await self._read_chunk(response):
                if lines := reader.feed(chunk):
                    yield lines
        except OSError:
            self.router.route(request)[1].mark_failed(head.endpoint)
            raise
        finally:
            response.close()

    async def long_poll(self, request: ClientRequest, on_lines: Callable[[list[bytes]], None]) -> ClientResponse:
        """Pass the lines of a long-poll response to `on_lines` as they arrive.

        Returns the response without its body when it ends, breaks off or times out. In the last two cases, the next
        request goes to another peer.

        Raises:
            QuorateError: No peer started a response.
        """
        head, response = await self._open(request)
        reader = _LineReader(head.endpoint)
        try:
            async with self.backend.timeout(request.wait_s + (request.peer_timeout_s or PEER_TIMEOUT_S)):
                while chunk := await response.read():
                    if lines := reader.feed(chunk):
                        on_lines(lines)
        except OSError:
            self.router.route(request)[1].mark_failed(head.endpoint)
        finally:
            response.close()
        return head

    async def events(self, after: str, query: Mapping[str, str]) -> AsyncGenerator[list[Event], None]:
        """Yield batches of events indefinitely.

        A broken stream resumes on another peer of the same shard after the last event received.
        """
        shard = ""
        while True:
            headers = {"Accept": "text/event-stream"} | ({"Last-Event-ID": after} if after else {})
            request = build_request(events_api.STREAM, query=query, headers=headers, shard=shard)
            head, response = await self._open(request)
            previous, shard = shard, response.headers.get(SHARD_HEADER, "")
            if previous and shard and shard != previous:
                # The namespace has moved, and the position means nothing in the log of its new shard.
                response.close()
                after = START_OF_LOG
                continue
            reader = EventReader()
            reader.last_id = after
            try:
                while chunk := await self._read_chunk(response):
                    if events := reader.feed(chunk):
                        yield events
            except OSError:
                self.router.route(request)[1].mark_failed(head.endpoint)
            except (msgspec.DecodeError, ValueError) as error:
                raise events_api.STREAM.invalid_response(error) from error
            finally:
                response.close()
                after = reader.last_id
            await self.backend.sleep(REOPEN_PAUSE_S)

    async def download(self, request: ClientRequest) -> AsyncGenerator[bytes, None]:
        """Yield the chunks of a large response, and raise `ConnectError` if it is interrupted."""
        head, response = await self._open(request)
        try:
            while chunk := await self._read_chunk(response):
                yield chunk
        except OSError as error:
            raise ConnectError(f"the download from {head.endpoint} was interrupted: {error}") from error
        finally:
            response.close()

    async def send(self, request: ClientRequest) -> ClientResponse:
        """Send a request with failover and return the successful response, or raise a `QuorateError`."""
        return await self._with_failover(request, self._exchange)

    async def _send_to(self, endpoint: str, request: ClientRequest, timeout_s: float) -> ClientResponse:
        """Send a request once, to one peer. Raise `OSError` if no response arrives."""
        return await self._exchange(request, RequestAttempt(endpoint, 0.0, timeout_s))

    async def _exchange(self, request: ClientRequest, attempt: RequestAttempt) -> ClientResponse:
        async with self.backend.timeout(_find_limit_s(request, attempt)):
            return await _read_response(attempt.endpoint, await self._request(request, attempt))

    async def _open(self, request: ClientRequest) -> tuple[ClientResponse, ResponseStream]:
        """Open a streaming response, which the caller must close. Also return its status and headers."""
        opened: list[ResponseStream] = []

        async def exchange(routed: ClientRequest, attempt: RequestAttempt) -> ClientResponse:
            async with self.backend.timeout(_find_limit_s(routed, attempt)):
                response = await self._request(routed, attempt)
                head = ClientResponse(response.status, response.headers, b"", attempt.endpoint)
                if not head.is_success:
                    return await _read_response(attempt.endpoint, response)
                opened.append(response)
                return head

        try:
            return await self._with_failover(request, exchange), opened[-1]
        except BaseException:
            for response in opened:
                response.close()
            raise

    async def _read_chunk(self, response: ResponseStream) -> bytes:
        async with self.backend.timeout(STREAM_READ_TIMEOUT_S):
            return await response.read()

    async def _with_failover(
        self, request: ClientRequest, exchange: Callable[[ClientRequest, RequestAttempt], Awaitable[ClientResponse]]
    ) -> ClientResponse:
        now, router = self.backend.now, self.router
        if selected := request.shard or self._settings.shard:
            request = request._replace(headers={**request.headers, SHARD_HEADER: selected})
        closed_by: set[str] = set()  # A peer that crashes closes one connection, and then refuses the next.
        deadline, may_search = min(now() + self.timeout_s, request.deadline), True
        failover = Failover(request, router.pool, deadline, now() + self._connect_s, self.backend.jitter)
        while not self.backend.is_closed:
            shard, failover.pool = router.route(request)
            attempt = failover.next_attempt(now())
            if attempt.pause_s > 0:
                await self.backend.sleep(attempt.pause_s)
            sent_at = now()
            try:
                routed = request._replace(shard=shard) if shard else request
                if request.transfer_bytes:
                    probe = partial(self._send_to, attempt.endpoint, build_request(LIVEZ))
                    send, timeout_s = partial(exchange, routed, attempt), attempt.timeout_s - request.wait_s
                    result = await watch_transfer(self.backend, send, probe, timeout_s, failover.on_progress)
                else:
                    result = await exchange(routed, attempt)
            except OSError as error:
                if isinstance(error, UnreachableError):
                    failover.on_unreachable(attempt.endpoint, str(error), now())
                else:
                    reason = str(error) or f"timed out after {attempt.timeout_s:.1f} s"
                    if self._settings.cert and attempt.endpoint in closed_by and not isinstance(error, TimeoutError):
                        reason += f"; {explain_rejected_client(self._settings.cert)}"
                    closed_by.add(attempt.endpoint)
                    failover.on_no_response(attempt.endpoint, reason, now())
                if may_search and now() - sent_at >= min(SILENT_S, attempt.timeout_s):
                    may_search = not await router.skip_silent_peers(failover.pool, attempt.endpoint, deadline - now())
            else:
                router.on_response(request, shard, attempt.endpoint, result)
                self.island = tuple(filter(None, result.headers.get("Quorate-Island", "").split(",")))
                if failover.on_response(attempt.endpoint, result, now()):
                    return result._replace(follows_unanswered=True) if failover.in_doubt else result
            router.on_failure(shard, attempt.endpoint)
        raise failover.closed_error()

    async def _request(self, request: ClientRequest, attempt: RequestAttempt) -> ResponseStream:
        headers = {**request.headers, **self._headers}
        margin_s = min(RESPONSE_MARGIN_S, attempt.timeout_s * 0.3)
        headers["Quorate-Timeout"] = f"{max(0.01, attempt.timeout_s - margin_s):.3f}"
        if request.method != "GET":
            headers["Content-Type"] = request.content_type
        return await self.backend.open(attempt.endpoint, request._replace(headers=headers))


def _find_limit_s(request: ClientRequest, attempt: RequestAttempt) -> float:
    return attempt.timeout_s + request.transfer_bytes / MIN_TRANSFER_BYTES_PER_S


async def _read_response(endpoint: str, response: ResponseStream) -> ClientResponse:
    """Read the whole body of a response and close it."""
    chunks, size_bytes = [], 0
    with closing(response):
        while chunk := await response.read():
            chunks.append(chunk)
            size_bytes += len(chunk)
            if size_bytes > MAX_RESPONSE_BYTES:
                raise ConnectError(
                    f"a response from {endpoint} exceeds {MAX_RESPONSE_BYTES} bytes; check that "
                    "the endpoint is a Quorate peer"
                )
        return ClientResponse(response.status, response.headers, b"".join(chunks), endpoint)


class _LineReader:
    """Splits a response into lines, skipping blank keepalive lines."""

    def __init__(self, endpoint: str) -> None:
        self._endpoint = endpoint
        self._rest = b""

    def feed(self, chunk: bytes) -> list[bytes]:
        *lines, self._rest = (self._rest + chunk).split(b"\n")
        if len(self._rest) > MAX_LINE_BYTES:
            raise ConnectError(
                f"a response line from {self._endpoint} exceeds {MAX_LINE_BYTES} bytes; check that "
                "the endpoint is a Quorate peer"
            )
        return [line for line in lines if line.strip()]
