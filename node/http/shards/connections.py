"""Keep-alive HTTP connections to the peers of other shards.

aiohttp's client is not used, because it repeats some requests after a connection error and because it adds too much
CPU time to each forwarded request. httptools parses the responses (RFC 9112).

Invariants:
- A connection is handed out only after the server's certificate has been checked, each time that it is used.
- A connection is reused only after a complete response, so a response cannot reach the wrong caller.
"""

import asyncio
import re
import ssl
from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import Final, cast
from urllib.parse import urlsplit

import httptools

from quorate.tls_errors import REMOTE_CLOCK_HINT, explain_validity_error_async

CONNECT_TIMEOUT_S: Final = 1.0
IDLE_CONNECTION_S: Final = 30.0
"""Shorter than the server's limit, so that this side closes an idle connection first."""
MAX_UNREAD_BYTES: Final = 256 * 1024
"""Reading pauses when this much of a response is waiting for the caller."""
MAX_HEAD_BYTES: Final = 1024 * 1024
_LINE_BREAK: Final = re.compile(r"[\r\n\0]")
_INVALID_TARGET: Final = re.compile(r"[^!-~]")

IsTrusted = Callable[[Mapping[str, object]], bool]
"""Returns whether a verified server certificate belongs to a peer of this cluster and is not revoked."""


class NotSentError(Exception):
    """No connection could be established, so the request was not sent."""


def encode_request(method: str, target: str, host: str, headers: Mapping[str, str], body: bytes) -> bytes:
    """Return the bytes of a request. Raise `ValueError` if its path or a header cannot be sent."""
    if _INVALID_TARGET.search(target):
        raise ValueError(f"the request path {target!r:.200} contains a space, a control or a non-ASCII character")
    lines = [f"{method} {target} HTTP/1.1", f"Host: {host}", "Accept-Encoding: identity"]
    if body or method not in ("GET", "HEAD"):
        lines.append(f"Content-Length: {len(body)}")
    for name, value in headers.items():
        if _LINE_BREAK.search(value):
            raise ValueError(f"the value of the {name} header contains a line break or a null character")
        lines.append(f"{name}: {value}")
    return "\r\n".join(lines).encode(errors="surrogateescape") + b"\r\n\r\n" + body


class ResponseParser:
    """Parses the response to one request. httptools calls the `on_*` methods.

    Attributes:
        status: The status code, or 0 until the headers of the final response have arrived.
        headers: The headers, with names in title case.
        is_complete: Whether the whole response has arrived.
        keep_alive: Whether the connection can carry another request after a complete response.
    """

    def __init__(self, method: str) -> None:
        self.status = 0
        self.headers: dict[str, str] = {}
        self.is_complete = False
        self.keep_alive = False
        self._has_body = method != "HEAD"
        self._head_bytes = 0
        self._chunks: list[bytes] = []
        self._parser: httptools.HttpResponseParser | None = httptools.HttpResponseParser(self)

    def feed(self, data: bytes) -> None:
        """Parse received bytes, or b"" at the end of the stream. Raise `ConnectionError` for an invalid response."""
        assert self._parser is not None
        if not data:
            self._on_eof()
            return
        try:
            self._parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            raise ConnectionError(f"invalid HTTP response: {error!r:.200}") from error
        if not self.status:
            self._head_bytes += len(data)
            if self._head_bytes > MAX_HEAD_BYTES:
                raise ConnectionError(f"invalid HTTP response: the headers exceed {MAX_HEAD_BYTES} bytes")

    def take_body(self) -> bytes:
        """Return the part of the body that has arrived since the last call."""
        chunks, self._chunks = self._chunks, []
        return b"".join(chunks)

    def close(self) -> None:
        """Release the parser, which refers to this object, without waiting for the garbage collector."""
        self._parser = None

    def _on_eof(self) -> None:
        if not self.status:
            raise ConnectionError("invalid or missing HTTP response: the connection was closed")
        if "Content-Length" in self.headers or "Transfer-Encoding" in self.headers:
            raise ConnectionError("the connection was closed before the end of the response")
        self.is_complete, self.keep_alive = True, False

    def on_message_begin(self) -> None:
        if self.is_complete:
            raise ValueError("the server sent a second response")

    def on_header(self, name: bytes, value: bytes) -> None:
        if not self.status:  # Trailers are ignored.
            self.headers[name.decode("latin-1").title()] = value.decode("latin-1")

    def on_headers_complete(self) -> None:
        assert self._parser is not None
        status = self._parser.get_status_code()
        if status < 200:  # An interim response precedes the final one.
            self.headers = {}
            return
        self.status, self.keep_alive = status, self._parser.should_keep_alive()
        self.is_complete = not self._has_body

    def on_body(self, chunk: bytes) -> None:
        self._chunks.append(chunk)

    def on_message_complete(self) -> None:
        self.is_complete = self.status != 0


class ShardConnection(asyncio.Protocol):
    """Carries one request at a time. Its methods raise `ConnectionError` if the response is invalid or breaks off."""

    transport: asyncio.Transport

    def __init__(self, url: str, tls: ssl.SSLContext | None) -> None:
        self.url = url
        self.tls = tls
        self._response: ResponseParser | None = None
        self._host = urlsplit(url).netloc
        self._changed = asyncio.Event()
        self._unread_bytes = 0
        self._idle_timer: asyncio.TimerHandle | None = None
        self._is_lost = False

    @property
    def is_closed(self) -> bool:
        return self._is_lost or self.transport.is_closing()

    async def send(self, method: str, target: str, headers: Mapping[str, str], body: bytes) -> ResponseParser:
        """Send a request and return its response as soon as the headers have arrived."""
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        response = self._response = ResponseParser(method)
        self.transport.write(encode_request(method, target, self._host, headers, body))
        while not response.status:
            await self.receive()
        return response

    async def receive(self) -> None:
        """Wait for more of the response. The caller must have taken the part of the body that has arrived."""
        if self.is_closed:
            raise ConnectionError("the connection was closed before the end of the response")
        self._resume_reading()
        self._changed.clear()
        await self._changed.wait()

    def finish(self) -> bool:
        """End the current request, and return whether the connection stays open for another one."""
        response, self._response = self._response, None
        if response is not None:
            response.close()
        is_reusable = response is not None and response.is_complete and response.keep_alive
        if not is_reusable or self.is_closed or self.transport.get_write_buffer_size():
            self.close()
            return False
        self._resume_reading()
        self._idle_timer = asyncio.get_running_loop().call_later(IDLE_CONNECTION_S, self.close)
        return True

    def close(self) -> None:
        if not self.is_closed:
            self.transport.abort()  # An orderly close would wait for a frozen peer.

    def _resume_reading(self) -> None:
        if self._unread_bytes > MAX_UNREAD_BYTES:
            self.transport.resume_reading()
        self._unread_bytes = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._changed.set()
        if self._response is None:  # For example, a peer reports an error before it closes an idle connection.
            self.close()
            return
        self._unread_bytes += len(data)
        if self._unread_bytes > MAX_UNREAD_BYTES:
            self.transport.pause_reading()
        try:
            self._response.feed(data)
        except ConnectionError:
            self.close()

    def connection_lost(self, _error: Exception | None) -> None:
        self._is_lost = True
        self._changed.set()


class ConnectionPool:
    """Opens connections and keeps the idle ones. The caller limits how many are in use."""

    def __init__(self, tls: Callable[[], ssl.SSLContext] | None, is_trusted: IsTrusted) -> None:
        self._tls = tls
        self._is_trusted = is_trusted
        self._idle: defaultdict[str, list[ShardConnection]] = defaultdict(list)
        self._in_use: set[ShardConnection] = set()
        self._is_closed = False

    async def acquire(self, url: str) -> ShardConnection:
        """Return a connection to a trusted peer, which the caller must release. Raise `NotSentError` on failure."""
        tls = None if self._tls is None else self._tls()
        connection = self._pop_idle(url, tls) or await self._connect(url, tls)
        if tls is not None and not self._is_trusted(connection.transport.get_extra_info("peercert") or {}):
            connection.close()
            raise NotSentError("the server did not present a valid peer certificate")
        if self._is_closed:
            connection.close()
            raise NotSentError("this peer is stopping")
        self._in_use.add(connection)
        return connection

    def release(self, connection: ShardConnection) -> None:
        self._in_use.discard(connection)
        if connection.finish():
            self._idle[connection.url].append(connection)

    def close(self) -> None:
        """Close all connections, which fails the requests in progress, and open no more."""
        self._is_closed = True
        for connection in self._in_use:
            connection.close()
        while self._idle:
            for connection in self._idle.popitem()[1]:
                connection.close()

    def _pop_idle(self, url: str, tls: ssl.SSLContext | None) -> ShardConnection | None:
        idle = self._idle[url]
        while idle:
            connection = idle.pop()
            if connection.tls is tls and not connection.is_closed:  # A new certificate has a new context.
                return connection
            connection.close()
        return None

    async def _connect(self, url: str, tls: ssl.SSLContext | None) -> ShardConnection:
        address, connection = urlsplit(url), ShardConnection(url, tls)
        server = address.hostname or "", address.port or 0
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                loop = asyncio.get_running_loop()
                await loop.create_connection(lambda: connection, *server, ssl=tls)
        except (OSError, UnicodeError) as error:
            explanation = await explain_validity_error_async(error, server)
            raise NotSentError(explanation or str(error) or "connection timed out") from error
        if connection.is_closed:
            raise NotSentError("the server closed the connection" + (f"; {REMOTE_CLOCK_HINT}" if tls else ""))
        return connection
