"""The HTTP transport: the only part of the client that opens connections.

Each request is tried on one peer after another, as `Failover` directs, so a dead, frozen or leaderless peer delays a
request but does not lose it.
"""

import asyncio
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from typing import Any, TypeVar, Unpack

import aiohttp
import msgspec
from yarl import URL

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
from quorate.client.transport.discovery import EndpointDiscovery
from quorate.client.transport.streams import AsyncStream, PageT, Paginator
from quorate.errors import ConnectError

T = TypeVar("T")

CONNECTION_ERRORS = (aiohttp.ClientError, TimeoutError, OSError)
MAX_RESPONSE_BYTES = 512 * 1024 * 1024
"""Upper bound on a response body, far above the size of 10,000 tasks with their results."""
MAX_LINE_BYTES = 4 * 1024 * 1024
CONNECT_S = 2.0
"""Timeout for one connection attempt, including the TLS handshake."""
MAX_CONNECTIONS = 256
"""Connection limit for short requests, across all peers.

Long polls use a separate, unlimited pool, so they cannot starve session renewals.
"""
IDLE_CONNECTION_S = 30.0
"""Seconds for which an idle connection is kept open.

This is shorter than the server's idle timeout, so that no request is sent on a connection that the server is closing.
"""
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
        settings: Endpoints and credentials.
        timeout_s: Time allowed per request, including failover.
        connect_s: Time allowed while no peer is reachable.
    """

    def __init__(self, settings: ConnectionSettings, timeout_s: float, connect_s: float) -> None:
        self._ssl = settings.ssl_context()
        self._pool = EndpointPool(settings.endpoints)
        self._discovery = EndpointDiscovery(self._pool, self._send_to)
        self._token = settings.token
        self.island: tuple[str, ...] = ()
        """The peers on the responding peer's side of a network partition, or empty if that peer had a quorum."""
        self.timeout_s = timeout_s
        self._connect_s = connect_s
        self._sessions: dict[int, aiohttp.ClientSession] = {}
        """The aiohttp sessions, keyed by their maximum number of connections (0 means unlimited)."""

    @property
    def endpoints(self) -> tuple[str, ...]:
        return self._pool.endpoints

    async def close(self) -> None:
        await self._discovery.close()
        opened, self._sessions = self._sessions, {}
        for session in opened.values():
            await session.close()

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

    async def stream_lines(self, request: ClientRequest) -> AsyncIterator[list[bytes]]:
        """Yield the lines of a streaming response. Connection errors propagate to the caller."""
        response = await self._open(request)
        try:
            async for lines in _read_lines(response):
                yield lines
        except CONNECTION_ERRORS:
            self._pool.mark_failed(str(response.url.origin()))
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
        response = await self._open(request)
        try:
            async with asyncio.timeout(request.wait_s + (request.peer_timeout_s or PEER_TIMEOUT_S)):
                async for lines in _read_lines(response):
                    on_lines(lines)
        except CONNECTION_ERRORS:
            self._pool.mark_failed(str(response.url.origin()))
        finally:
            response.close()

    async def events(self, after: str, query: Mapping[str, str]) -> AsyncGenerator[list[Event], None]:
        """Yield batches of events indefinitely.

        A broken stream resumes on another peer after the last event received.
        """
        while True:
            headers = {"Accept": "text/event-stream"} | ({"Last-Event-ID": after} if after else {})
            request = build_request(events_api.STREAM, query=query, headers=headers)
            response = await self._open(request)
            reader = EventReader()
            reader.last_id = after
            try:
                async for chunk in response.content.iter_any():
                    if events := reader.feed(chunk):
                        yield events
            except CONNECTION_ERRORS:
                self._pool.mark_failed(str(response.url.origin()))
            except (msgspec.DecodeError, ValueError) as error:
                raise events_api.STREAM.invalid_response(error) from error
            finally:
                response.close()
                after = reader.last_id
            await asyncio.sleep(REOPEN_PAUSE_S)

    async def download(self, request: ClientRequest) -> AsyncIterator[bytes]:
        """Yield the chunks of a large response, and raise `ConnectError` if it is interrupted."""
        response = await self._open(request)
        try:
            async with response:
                async for chunk in response.content.iter_any():
                    yield chunk
        except CONNECTION_ERRORS as error:
            raise ConnectError(f"the download from {response.url.origin()} was interrupted: {error}") from error

    async def send(self, request: ClientRequest) -> ClientResponse:
        """Send a request with failover and return the successful response, or raise a `QuorateError`."""
        return await self._with_failover(request, lambda attempt: self._exchange(request, attempt))

    async def _send_to(self, endpoint: str, request: ClientRequest, timeout_s: float) -> ClientResponse:
        """Send a request once, to one peer. Connection errors propagate to the caller."""
        return await self._exchange(request, RequestAttempt(endpoint, 0.0, timeout_s))

    async def _exchange(self, request: ClientRequest, attempt: RequestAttempt) -> ClientResponse:
        # aiohttp's own total timeout swallows a cancellation that coincides with it, so use asyncio's.
        limits = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S)
        async with asyncio.timeout(attempt.timeout_s), self._request(request, attempt, limits) as response:
            return ClientResponse(response.status, response.headers, await _read_body(response))

    async def _open(self, request: ClientRequest) -> aiohttp.ClientResponse:
        """Open a streaming response, which the caller must close."""
        opened: list[aiohttp.ClientResponse] = []

        async def exchange(attempt: RequestAttempt) -> ClientResponse:
            limits = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S, sock_read=STREAM_READ_TIMEOUT_S)
            async with asyncio.timeout(attempt.timeout_s):
                response = await self._request(request, attempt, limits)
            if response.status < 400:
                opened.append(response)
                return ClientResponse(response.status, response.headers, b"")
            async with response:
                return ClientResponse(response.status, response.headers, await _read_body(response))

        await self._with_failover(request, exchange)
        return opened[-1]

    async def _with_failover(
        self, request: ClientRequest, exchange: Callable[[RequestAttempt], Awaitable[ClientResponse]]
    ) -> ClientResponse:
        now = time.monotonic()
        failover = Failover(request, self._pool, now + self.timeout_s, now + self._connect_s)
        while True:
            attempt = failover.next_attempt(time.monotonic())
            if attempt.pause_s > 0:
                await asyncio.sleep(attempt.pause_s)
            try:
                result = await exchange(attempt)
            except aiohttp.ClientConnectorError as error:
                # Report the OS error, because aiohttp's message lists irrelevant connector settings.
                reason = error.os_error.strerror or str(error.os_error)
                failover.on_unreachable(attempt.endpoint, reason, time.monotonic())
            except aiohttp.ConnectionTimeoutError:
                failover.on_unreachable(attempt.endpoint, f"no connection within {CONNECT_S:g} s", time.monotonic())
            except CONNECTION_ERRORS as error:
                reason = str(error) or f"timed out after {attempt.timeout_s:.1f} s"
                failover.on_no_response(attempt.endpoint, reason, time.monotonic())
            else:
                self._discovery.on_members_version(result.headers.get("Quorate-Members", ""))
                self.island = tuple(filter(None, result.headers.get("Quorate-Island", "").split(",")))
                if failover.on_response(attempt.endpoint, result, time.monotonic()):
                    return result
            self._discovery.request_refresh()

    def _request(self, request: ClientRequest, attempt: RequestAttempt, limits: aiohttp.ClientTimeout) -> Any:
        headers = dict(request.headers)
        margin_s = min(RESPONSE_MARGIN_S, attempt.timeout_s * 0.3)
        headers["Quorate-Timeout"] = f"{max(0.01, attempt.timeout_s - margin_s):.3f}"
        if request.method != "GET":
            headers["Content-Type"] = request.content_type
        return self._session(0 if request.wait_s else MAX_CONNECTIONS).request(
            request.method,
            URL(attempt.endpoint + request.path, encoded=True),  # do not normalize names such as `..`
            params=request.query or None,
            data=request.body or None,
            headers=headers,
            timeout=limits,
            allow_redirects=False,
        )

    def _session(self, connections: int) -> aiohttp.ClientSession:
        session = self._sessions.get(connections)
        if session is None:
            connector = aiohttp.TCPConnector(
                limit=connections, keepalive_timeout=IDLE_CONNECTION_S, ssl=True if self._ssl is None else self._ssl
            )
            headers = {"Authorization": f"Bearer {self._token}"} if self._token else {}
            session = aiohttp.ClientSession(connector=connector, headers=headers, raise_for_status=False)
            # aiohttp would silently retry PUT and DELETE, hiding that the first attempt may have succeeded.
            session._retry_connection = False
            self._sessions[connections] = session
        return session


async def _read_body(response: aiohttp.ClientResponse) -> bytes:
    if response.content_length is not None and response.content_length <= MAX_RESPONSE_BYTES:
        return await response.read()
    body = bytearray()
    async for chunk in response.content.iter_any():
        body += chunk
        if len(body) > MAX_RESPONSE_BYTES:
            raise ConnectError(
                f"a response from {response.url.origin()} exceeds {MAX_RESPONSE_BYTES} bytes; check that "
                "the endpoint is a Quorate peer"
            )
    return bytes(body)


async def _read_lines(response: aiohttp.ClientResponse) -> AsyncIterator[list[bytes]]:
    """Yield batches of complete lines, skipping blank keepalive lines."""
    rest = b""
    async for chunk in response.content.iter_any():
        *lines, rest = (rest + chunk).split(b"\n")
        if len(rest) > MAX_LINE_BYTES:
            raise ConnectError(
                f"a response line from {response.url.origin()} exceeds {MAX_LINE_BYTES} bytes; check that "
                "the endpoint is a Quorate peer"
            )
        if complete := [line for line in lines if line.strip()]:
            yield complete
