"""The HTTP transport, which sends every request of the client.

Each request is tried on one peer after another, as `Failover` directs, so a dead, frozen or leaderless peer delays a
request but does not lose it.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import closing
from typing import TypeVar, Unpack

import msgspec

from quorate.api import events as events_api
from quorate.api.endpoint import Endpoint
from quorate.client.protocol.endpoints import EndpointPool
from quorate.client.protocol.failover import (
    PEER_TIMEOUT_S,
    Failover,
    RequestAttempt,
)
from quorate.client.protocol.messages import ClientRequest, ClientResponse, Query, RequestOptions, build_request
from quorate.client.protocol.settings import ConnectionSettings
from quorate.client.protocol.sse import Event, EventReader
from quorate.client.transport.backend import Backend, ResponseStream, UnreachableError
from quorate.client.transport.discovery import EndpointDiscovery
from quorate.client.transport.streams import AsyncStream, PageT, Paginator
from quorate.errors import ConnectError

T = TypeVar("T")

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
REOPEN_PAUSE_S = 0.25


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
        self._pool = EndpointPool(settings.endpoints)
        self._discovery = EndpointDiscovery(backend, settings, self._pool, self._send_to)
        self._headers = {"Authorization": f"Bearer {settings.token}"} if settings.token else {}
        if settings.shard:
            self._headers["Quorate-Shard"] = settings.shard
        self.island: tuple[str, ...] = ()
        """The peers on the responding peer's side of a network partition, or empty if that peer had a quorum."""
        self.timeout_s = timeout_s
        self._connect_s = connect_s

    @property
    def endpoints(self) -> tuple[str, ...]:
        return self._pool.endpoints

    async def close(self) -> None:
        await self._discovery.close()
        await self.backend.close()

    def after_fork(self) -> None:
        self.backend.after_fork()
        self._discovery = EndpointDiscovery(self.backend, self._settings, self._pool, self._send_to)

    async def call(self, endpoint: Endpoint[T], parameter: str | int = "", **options: Unpack[RequestOptions]) -> T:
        """Call an endpoint with failover and return its decoded response, or raise a `QuorateError`."""
        response = await self.send(build_request(endpoint, parameter, **options))
        return endpoint.decode(response.body)

    def paginate(
        self, endpoint: Endpoint[PageT], items: Callable[[PageT], Sequence[T]], query: Query, parameter: str = ""
    ) -> AsyncStream[T]:
        """Iterate over the `items` of every page of a list endpoint."""

        async def fetch(cursor: str | None) -> PageT:
            return await self.call(endpoint, parameter, query={**query, "cursor": cursor})

        return AsyncStream(Paginator(fetch, items))

    async def stream_lines(self, request: ClientRequest) -> AsyncGenerator[list[bytes], None]:
        """Yield the lines of a streaming response. Raise `OSError` if the connection breaks."""
        endpoint, response = await self._open(request)
        reader = _LineReader(endpoint)
        try:
            while chunk := await self._read_chunk(response):
                if lines := reader.feed(chunk):
                    yield lines
        except OSError:
            self._pool.mark_failed(endpoint)
            raise
        finally:
            response.close()

    async def long_poll(self, request: ClientRequest, on_lines: Callable[[list[bytes]], None]) -> None:
        """Pass the lines of a long-poll response to `on_lines` as they arrive.

        Returns when the response ends, breaks off or times out. In the last two cases, the next request goes to another
        peer.

        Raises:
            QuorateError: No peer started a response.
        """
        endpoint, response = await self._open(request)
        reader = _LineReader(endpoint)
        try:
            async with self.backend.timeout(request.wait_s + (request.peer_timeout_s or PEER_TIMEOUT_S)):
                while chunk := await response.read():
                    if lines := reader.feed(chunk):
                        on_lines(lines)
        except OSError:
            self._pool.mark_failed(endpoint)
        finally:
            response.close()

    async def events(self, after: str, query: Mapping[str, str]) -> AsyncGenerator[list[Event], None]:
        """Yield batches of events indefinitely.

        A broken stream resumes on another peer after the last event received.
        """
        while True:
            headers = {"Accept": "text/event-stream"} | ({"Last-Event-ID": after} if after else {})
            request = build_request(events_api.STREAM, query=query, headers=headers)
            endpoint, response = await self._open(request)
            reader = EventReader()
            reader.last_id = after
            try:
                while chunk := await self._read_chunk(response):
                    if events := reader.feed(chunk):
                        yield events
            except OSError:
                self._pool.mark_failed(endpoint)
            except (msgspec.DecodeError, ValueError) as error:
                raise events_api.STREAM.invalid_response(error) from error
            finally:
                response.close()
                after = reader.last_id
            await self.backend.sleep(REOPEN_PAUSE_S)

    async def download(self, request: ClientRequest) -> AsyncGenerator[bytes, None]:
        """Yield the chunks of a large response, and raise `ConnectError` if it is interrupted."""
        endpoint, response = await self._open(request)
        try:
            while chunk := await self._read_chunk(response):
                yield chunk
        except OSError as error:
            raise ConnectError(f"the download from {endpoint} was interrupted: {error}") from error
        finally:
            response.close()

    async def send(self, request: ClientRequest) -> ClientResponse:
        """Send a request with failover and return the successful response, or raise a `QuorateError`."""
        return await self._with_failover(request, lambda attempt: self._exchange(request, attempt))

    async def _send_to(self, endpoint: str, request: ClientRequest, timeout_s: float) -> ClientResponse:
        """Send a request once, to one peer. Raise `OSError` if no response arrives."""
        return await self._exchange(request, RequestAttempt(endpoint, 0.0, timeout_s))

    async def _exchange(self, request: ClientRequest, attempt: RequestAttempt) -> ClientResponse:
        async with self.backend.timeout(attempt.timeout_s):
            return await _read_response(attempt.endpoint, await self._request(request, attempt))

    async def _open(self, request: ClientRequest) -> tuple[str, ResponseStream]:
        """Open a streaming response, which the caller must close. Also return the endpoint that sends it."""
        opened: list[tuple[str, ResponseStream]] = []

        async def exchange(attempt: RequestAttempt) -> ClientResponse:
            async with self.backend.timeout(attempt.timeout_s):
                response = await self._request(request, attempt)
                head = ClientResponse(response.status, response.headers, b"")
                if not head.is_success:
                    return await _read_response(attempt.endpoint, response)
                opened.append((attempt.endpoint, response))
                return head

        try:
            await self._with_failover(request, exchange)
        except BaseException:
            for _, response in opened:
                response.close()
            raise
        return opened[-1]

    async def _read_chunk(self, response: ResponseStream) -> bytes:
        async with self.backend.timeout(STREAM_READ_TIMEOUT_S):
            return await response.read()

    async def _with_failover(
        self, request: ClientRequest, exchange: Callable[[RequestAttempt], Awaitable[ClientResponse]]
    ) -> ClientResponse:
        now = self.backend.now
        failover = Failover(request, self._pool, now() + self.timeout_s, now() + self._connect_s, self.backend.jitter)
        while not self.backend.is_closed:
            attempt = failover.next_attempt(now())
            if attempt.pause_s > 0:
                await self.backend.sleep(attempt.pause_s)
            try:
                result = await exchange(attempt)
            except UnreachableError as error:
                failover.on_unreachable(attempt.endpoint, str(error), now())
            except OSError as error:
                reason = str(error) or f"timed out after {attempt.timeout_s:.1f} s"
                failover.on_no_response(attempt.endpoint, reason, now())
            else:
                self._discovery.on_members_version(result.headers.get("Quorate-Members", ""))
                self.island = tuple(filter(None, result.headers.get("Quorate-Island", "").split(",")))
                if failover.on_response(attempt.endpoint, result, now()):
                    return result
            self._discovery.request_refresh()
        raise failover.closed_error()

    async def _request(self, request: ClientRequest, attempt: RequestAttempt) -> ResponseStream:
        headers = {**self._headers, **request.headers}
        margin_s = min(RESPONSE_MARGIN_S, attempt.timeout_s * 0.3)
        headers["Quorate-Timeout"] = f"{max(0.01, attempt.timeout_s - margin_s):.3f}"
        if request.method != "GET":
            headers["Content-Type"] = request.content_type
        return await self.backend.open(attempt.endpoint, request._replace(headers=headers))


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
        return ClientResponse(response.status, response.headers, b"".join(chunks))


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
