"""Asynchronous HTTP requests with aiohttp, for `AsyncClient`, for requests between shards and for live chaos tests.

Invariants:
- A request is sent at most once. aiohttp neither retries it nor follows redirects.
- `UnreachableError` means that no byte of the request was sent. Any other `OSError` leaves its outcome unknown.
- Closing never waits for a frozen server.
"""

import asyncio
import contextvars
import errno
import io
import os
import ssl
import weakref
from collections.abc import AsyncIterable, Awaitable, Callable, Mapping, MutableMapping
from contextlib import suppress
from typing import Any, cast
from urllib.parse import urlsplit

import aiohttp
from yarl import URL

from quorate.connections import CONNECT_S, IDLE_CONNECTION_S, UnreachableError, unix
from quorate.connections.tls_errors import explain_validity_error_async

MAX_SINGLE_WRITE_BYTES = 1024 * 1024
"""A larger request body is sent in chunks. aiohttp would otherwise warn that it may block the event loop."""

MAX_UNREAD_BYTES = 256 * 1024
"""An `AsyncStream` stops reading from its socket while it holds this much data."""

BeforeSend = Callable[[asyncio.Transport, MutableMapping[str, str]], Awaitable[None]]
"""Receives the connection and the headers of a request that is about to be sent. It can raise to prevent that."""


class AsyncExchange:
    """One request and its response. The caller must close it."""

    status: int
    headers: Mapping[str, str]

    def __init__(self, in_progress: set["AsyncExchange"], before_send: BeforeSend | None) -> None:
        self.before_send = before_send
        self.transport: asyncio.Transport | None = None
        """The connection, from the moment at which the request may have been sent."""
        self.response: aiohttp.ClientResponse | None = None
        self._in_progress = in_progress
        in_progress.add(self)

    async def read(self) -> bytes:
        """Return the next part of the body, or b"" at its end. Raise `OSError` if the connection breaks."""
        assert self.response is not None
        try:
            return await self.response.content.readany()
        except (aiohttp.ClientError, aiohttp.http.HttpProcessingError) as error:
            raise ConnectionError(str(error)) from error

    def close(self) -> None:
        """Release the connection, which is reused only if the whole response has arrived."""
        self._in_progress.discard(self)
        if self.response is not None:
            self.response.close()
        transport = self.transport
        self.transport = None
        if transport is not None and (self.response is None or transport.is_closing()):
            _abort(transport)  # An orderly close would first send the rest of the request.


class _Connector(aiohttp.BaseConnector):
    """Shows each connection to its exchange before aiohttp writes the request."""

    def __init__(self, limit: int, **options: Any) -> None:
        super().__init__(limit=limit, keepalive_timeout=IDLE_CONNECTION_S, **options)
        self.exchanges: dict[aiohttp.ClientRequest, AsyncExchange] = {}
        self.is_aborted = False
        self.servers = weakref.WeakKeyDictionary[asyncio.Protocol, tuple[str | None, int | None] | None]()
        """The host and port of each connection that has been used, or None if it must not be used again."""

    def check_open(self) -> None:
        if self.is_aborted:
            raise UnreachableError("the client is closed")

    async def connect(self, req: aiohttp.ClientRequest, *args: Any, **kwargs: Any) -> aiohttp.connector.Connection:
        connection = await super().connect(req, *args, **kwargs)
        exchange = self.exchanges[req]
        server = req.url.raw_host, req.url.port
        while connection.protocol is not None and self.servers.setdefault(connection.protocol, server) is None:
            if connection.transport is not None:
                _abort(connection.transport)  # An orderly close of TLS would wait for the server.
            connection.close()
            connection = await super().connect(req, *args, **kwargs)
        try:
            if connection.transport is None:
                raise ConnectionResetError("the server closed the connection")
            if exchange.before_send is not None:
                await exchange.before_send(connection.transport, req.headers)
            self.check_open()
        except BaseException:
            connection.close()
            raise
        exchange.transport = connection.transport
        return connection


class _TcpConnector(_Connector, aiohttp.TCPConnector):
    pass


class _ShortAddress(os.PathLike[str]):
    """The short path to the socket to which the calling task is connecting. It is valid only during that call."""

    current = contextvars.ContextVar[str]("quorate.socket_address")

    def __fspath__(self) -> str:
        return self.current.get()


class _SocketConnector(aiohttp.UnixConnector):
    """Adds support for long paths, and for a full backlog, which asyncio takes for an established connection."""

    def __init__(self, socket_path: str, **options: Any) -> None:
        super().__init__(cast(str, _ShortAddress()), **options)
        self._socket_path = socket_path

    async def connect(self, *args: Any, **kwargs: Any) -> aiohttp.connector.Connection:
        with unix.shorten(self._socket_path) as address:
            _ShortAddress.current.set(address)
            connection = await super().connect(*args, **kwargs)
        if connection.transport is not None and connection.transport.get_extra_info("peername") is None:
            connection.close()
            raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN))
        return connection


class _UnixConnector(_Connector, _SocketConnector):
    pass


class AsyncPool:
    """Keep-alive connections on the current event loop. It sets no deadline, so callers use `asyncio.timeout`."""

    def __init__(self, limit: int = 0, socket_path: str = "") -> None:
        """Create a pool that uses at most `limit` connections at a time, or any number if it is 0.

        With a `socket_path`, it sends all requests to that Unix socket, whatever host their URL names.
        """
        self._connector = _UnixConnector(limit, socket_path=socket_path) if socket_path else _TcpConnector(limit)
        self._in_progress: set[AsyncExchange] = set()
        self._session = aiohttp.ClientSession(
            connector=self._connector,
            # aiohttp's own total timeout swallows a cancellation that coincides with it.
            timeout=aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S),
            cookie_jar=aiohttp.DummyCookieJar(),
            skip_auto_headers=("Accept-Encoding", "Content-Type"),
        )

    async def open(
        self,
        method: str,
        url: str,
        headers: Mapping[str, str],
        body: bytes | AsyncIterable[bytes],
        tls: ssl.SSLContext | None,
        before_send: BeforeSend | None = None,
    ) -> AsyncExchange:
        """Send a request to a percent-encoded URL, and wait for the response headers.

        Raises:
            UnreachableError: The request was not sent.
            ConnectionError: The request may have been sent, but no response arrived.
        """
        self._connector.check_open()
        exchange = AsyncExchange(self._in_progress, before_send)

        async def send_once(request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
            self._connector.exchanges[request] = exchange
            try:
                return await send(request)
            except (aiohttp.ClientError, OSError) as error:
                # aiohttp would silently repeat a PUT or DELETE, hiding that the first attempt may have succeeded.
                raise _AttemptError from error
            finally:
                del self._connector.exchanges[request]

        is_large = isinstance(body, bytes) and len(body) > MAX_SINGLE_WRITE_BYTES
        try:
            response = exchange.response = await self._session.request(
                method,
                URL(url, encoded=True),  # Names such as `..` must not be normalized.
                data=io.BytesIO(cast(bytes, body)) if is_large else body or None,
                headers=headers,
                ssl=tls or True,
                allow_redirects=False,
                middlewares=(send_once,),
            )
        except BaseException as error:
            was_sent = exchange.transport is not None
            exchange.close()
            if isinstance(error, _AttemptError | aiohttp.ClientError):
                cause = error.__cause__ or error
                raise (ConnectionError(str(cause)) if was_sent else await _explain(cause)) from cause
            # A closing connector cancels the requests that wait for a connection, which their callers did not ask for.
            task = cast("asyncio.Task[Any]", asyncio.current_task())
            if isinstance(error, asyncio.CancelledError) and self._connector.is_aborted and not task.cancelling():
                raise UnreachableError("the client is closed") from None
            raise
        exchange.status = response.status
        exchange.headers = response.headers
        if self._connector.is_aborted:
            exchange.close()
        return exchange

    def retire_connections(self, url: str) -> None:
        """Send no further request on the existing connections to the server of a URL."""
        parsed = URL(url, encoded=True)
        servers = self._connector.servers
        for protocol, server in list(servers.items()):
            if server == (parsed.raw_host, parsed.port):
                servers[protocol] = None

    def abort(self) -> None:
        """Fail the requests in progress and all later ones."""
        self._connector.is_aborted = True
        for exchange in list(self._in_progress):
            if exchange.transport is not None:
                _abort(exchange.transport)
            if exchange.response is not None:
                exchange.response.close()  # Closing the session would not wake a task that is reading the response.

    async def aclose(self) -> None:
        self.abort()
        await self._session.close()


class AsyncStream(asyncio.Protocol):
    """A connection without HTTP, for one task at a time. It is in `open_streams` until it is closed."""

    def __init__(self, open_streams: set["AsyncStream"]) -> None:
        self._open_streams = open_streams
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._unread = bytearray()
        self._arrived = asyncio.Event()
        self._is_closed = False

    async def connect(self, endpoint: str, tls: ssl.SSLContext | None) -> None:
        """Connect to a client's endpoint, or raise `UnreachableError`."""
        self._open_streams.add(self)
        try:
            async with asyncio.timeout(CONNECT_S):
                if path := unix.find_socket_path(endpoint):
                    await self._loop.create_unix_connection(lambda: self, sock=unix.connect(path))
                else:
                    url = urlsplit(endpoint)
                    context, default_port = (tls or True, 443) if url.scheme == "https" else (None, 80)
                    host = url.hostname or ""
                    port = url.port or default_port
                    await self._loop.create_connection(lambda: self, host, port, ssl=context)
        except BaseException as error:
            self.close()
            if isinstance(error, OSError):
                raise await _explain(error) from error
            raise

    async def exchange(self, data: bytes) -> bytes:
        """Send `data`, and wait until some bytes have arrived. Raise `OSError` if the connection is closed."""
        if data and self._transport is not None and not self._transport.is_closing():
            self._transport.write(data)
        while not (received := self.poll()):
            self._arrived.clear()
            await self._arrived.wait()
        return received

    def poll(self) -> bytes:
        """Return the bytes that have arrived. Raise `OSError` if there are none and the connection is closed."""
        if asyncio.get_running_loop() is not self._loop:
            raise ConnectionAbortedError("the connection belongs to another event loop")
        if self._is_closed and not self._unread:
            raise ConnectionResetError("the connection is closed")
        received = bytes(self._unread)
        self._unread.clear()
        if len(received) >= MAX_UNREAD_BYTES and self._transport is not None:
            self._transport.resume_reading()
        return received

    def close(self) -> None:
        transport = self._transport
        self.connection_lost(None)
        if transport is not None:
            with suppress(RuntimeError):  # Its event loop has been closed.
                _abort(transport)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if self._is_closed:
            self.close()

    def data_received(self, data: bytes) -> None:
        was_full = len(self._unread) >= MAX_UNREAD_BYTES
        self._unread += data
        self._arrived.set()
        if len(self._unread) >= MAX_UNREAD_BYTES and not was_full and self._transport is not None:
            self._transport.pause_reading()

    def connection_lost(self, _error: Exception | None) -> None:
        self._transport = None
        self._is_closed = True
        self._open_streams.discard(self)
        self._arrived.set()


def _abort(transport: asyncio.Transport) -> None:
    # asyncio's TLS transport fails to abort if it has been closed twice, as by the server and then by aiohttp.
    with suppress(AttributeError):
        transport.abort()


async def _explain(error: BaseException) -> UnreachableError:
    """Describe a failure to connect. aiohttp's own message lists irrelevant settings of the connector."""
    if isinstance(error, TimeoutError):
        return UnreachableError(f"no connection within {CONNECT_S:g} s")
    if not isinstance(error, aiohttp.ClientConnectorError):
        return UnreachableError(getattr(error, "strerror", None) or str(error))
    cause: Exception = (
        error.certificate_error if isinstance(error, aiohttp.ClientConnectorCertificateError) else error.os_error
    )
    explanation = await explain_validity_error_async(cause, (error.host, error.port or 443))
    return UnreachableError(explanation or getattr(cause, "strerror", None) or str(cause))


class _AttemptError(Exception):
    """Carries the failure of a request past aiohttp's retry logic."""
