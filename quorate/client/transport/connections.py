"""Blocking HTTP requests with urllib3.

urllib3 opens and reuses the connections and speaks HTTP. Its timeouts apply to each read and write separately, and it
cannot abort a request, so `Exchange` adds a deadline and interruption through the pools' extension points.

Invariants:
- A request is sent at most once. urllib3 neither retries it nor follows redirects.
- Every send and receive observes the caller's deadline, so a peer that responds slowly cannot extend it.
- Another thread can interrupt an exchange, which never affects a later request on the same connection.
- A forked child never reads from, writes to or shuts down a connection of its parent.
"""

import contextlib
import http.client
import io
import logging
import os
import queue
import re
import socket
import ssl
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from typing import Any, cast
from urllib.parse import urlsplit

import urllib3
from urllib3.connection import HTTPConnection, HTTPSConnection
from urllib3.exceptions import HTTPError

from quorate.client.protocol.messages import ClientRequest
from quorate.client.protocol.settings import ConnectionSettings
from quorate.client.transport.backend import CONNECT_S, IDLE_CONNECTION_S, MAX_CONNECTIONS, UnreachableError
from quorate.tls_errors import explain_validity_error

READ_BYTES = 64 * 1024
MAX_SOCKET_TIMEOUT_S = 3600.0
"""Longer waits are split, because a socket rejects very large timeouts."""

_NO_RETRIES = urllib3.Retry(False)
_LINE_BREAK = re.compile(r"[\r\n\0]")
_sending: ContextVar["Exchange"] = ContextVar("quorate_exchange")
"""The exchange that is calling `urlopen`, which has no other way to pass it to the connection."""

# urllib3 logs every request, so a log handler that submits a task would call itself without end.
logging.getLogger("urllib3.connectionpool").addFilter(lambda _: _sending.get(None) is None)


class Exchange:
    """One request and its response.

    Attributes:
        status: Status code of the response.
        headers: Headers of the response.
    """

    def __init__(self, pool: urllib3.HTTPConnectionPool, path_prefix: str) -> None:
        self.status = 0
        self.headers: Mapping[str, str] = {}
        self._pool = pool
        self._path_prefix = path_prefix
        self._deadline = 0.0
        self._is_interrupted = False
        self._response: urllib3.BaseHTTPResponse | None = None
        self._connection: _Connection | None = None
        self._socket: socket.socket | None = None
        self._file: io.RawIOBase | None = None
        """Keeps the descriptor open until `close`, so that `interrupt` cannot hit another socket with its number."""

    def send(self, request: ClientRequest, deadline: float) -> None:
        """Send a request and read the response headers. Raise `UnreachableError` if the request was not sent."""
        self._deadline = deadline
        headers = {name: _encode_header(name, value) for name, value in request.headers.items()}
        connect_s = min(CONNECT_S, self._remaining_s())
        token = _sending.set(self)
        try:
            response = self._response = self._pool.urlopen(
                request.method,
                self._path_prefix + request.target,
                body=request.body or None,
                headers=headers,
                retries=_NO_RETRIES,
                redirect=False,
                timeout=connect_s,
                preload_content=False,
                decode_content=False,
            )
        except HTTPError as error:
            cause = _to_os_error(error)
            if self._file is not None:
                raise cause from None
            if isinstance(cause, TimeoutError):
                raise UnreachableError(f"no connection within {connect_s:.2g} s") from error
            explanation = explain_validity_error(cause, (self._pool.host, self._pool.port or 443))
            raise UnreachableError(explanation or cause.strerror or str(cause)) from error
        finally:
            _sending.reset(token)
        if response.status < http.client.OK:
            raise ConnectionError(f"invalid HTTP response: unexpected status {response.status}")
        self.status, self.headers = response.status, response.headers

    @property
    def is_complete(self) -> bool:
        """Whether the whole response body has been read."""
        return self._response is None or self._response.closed

    def read(self, deadline: float) -> bytes:
        """Return the next part of the response body, or b"" at its end."""
        assert self._response is not None
        self._deadline = deadline
        try:
            return self._response.read1(READ_BYTES)
        except HTTPError as error:
            raise _to_os_error(error) from None

    def interrupt(self) -> None:
        """Make the current and all later operations fail. Any thread may call this, but not during `close`."""
        was_interrupted, self._is_interrupted = self._is_interrupted, True
        if (connected := self._socket) is None or was_interrupted:
            return
        # `SSLSocket.shutdown` discards the TLS state first, so a concurrent write could be sent as plain text.
        with contextlib.suppress(OSError):
            plain = socket.socket(fileno=connected.fileno())
            try:
                plain.shutdown(socket.SHUT_RDWR)
            finally:
                plain.detach()

    def disown(self) -> None:
        """Detach a forked child from the connection, which stays open in the parent."""
        self._is_interrupted = True
        # Greenlets survive a fork, so one may be waiting on the descriptor. Closing it would allow its reuse.
        if self._socket is not None:
            with contextlib.suppress(OSError), socket.socket() as unconnected:
                os.dup2(unconnected.fileno(), self._socket.fileno(), inheritable=False)

    def close(self) -> None:
        """Close the connection, unless urllib3 has returned it to the pool at the end of the response."""
        connection, self._connection, self._socket, self._response = self._connection, None, None, None
        if connection is not None:
            connection.close()
        if self._file is not None:
            self._file.close()

    def _write(self, connection: "_Connection", data: bytes) -> None:
        """Send the request on the connection that urllib3 has chosen. From here on, its outcome may be unknown."""
        connected: socket.socket = connection.sock
        self._file = connected.makefile("rb", buffering=0)
        self._connection, self._socket = connection, connected
        remaining = memoryview(data)
        # A server may respond to a large request and disconnect without reading all of it.
        with contextlib.suppress(ConnectionError, ssl.SSLEOFError):
            while remaining:
                remaining = remaining[self._transfer(connected.send, remaining) :]

    def _read_into(self, buffer: memoryview) -> int:
        assert self._socket is not None
        size = self._transfer(self._socket.recv_into, buffer)
        # `http.client` would accept the end of the stream as the end of the headers or of a chunk size.
        if not size and (self._is_interrupted or self._response is None or self._response.chunked):
            raise ConnectionError("invalid or missing HTTP response: the connection was closed")
        return size

    def _release(self) -> bool:
        """Give up the connection, and return whether it can carry another request."""
        # In this order, a concurrent `interrupt` either finds no socket or is noticed here.
        self._connection = self._socket = None
        return not self._is_interrupted

    def _transfer(self, operation: Callable[[memoryview], int], buffer: memoryview) -> int:
        assert self._socket is not None
        while True:
            self._socket.settimeout(self._remaining_s())
            with contextlib.suppress(TimeoutError):
                return operation(buffer)

    def _remaining_s(self) -> float:
        if self._is_interrupted:
            raise ConnectionAbortedError("the client closed the connection")
        remaining_s = self._deadline - time.monotonic()
        if remaining_s <= 0:
            raise TimeoutError
        return min(remaining_s, MAX_SOCKET_TIMEOUT_S)


def _encode_header(name: str, value: str) -> str:
    """Return the text that `http.client`, which uses Latin-1, sends as the UTF-8 encoding of `value`."""
    if _LINE_BREAK.search(value):
        raise ValueError(f"the value of the {name} header contains a line break or a null character")
    return value if value.isascii() else value.encode(errors="surrogateescape").decode("latin-1")


def _to_os_error(error: HTTPError) -> OSError:
    """Return the operating system's error behind one of urllib3, whose own messages describe its objects."""
    for cause in (error.__cause__, *error.args):
        if isinstance(cause, OSError):
            return cause
    return ConnectionError(f"invalid HTTP response: {error!s:.200}")


class _Reader(io.RawIOBase):
    """The stream from which `http.client` parses the response of an exchange."""

    def __init__(self, exchange: Exchange) -> None:
        self._exchange = exchange

    def makefile(self, _mode: str) -> io.BufferedReader:
        return io.BufferedReader(self)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        return self._exchange._read_into(buffer)


class _Connection(HTTPConnection):
    """A connection that reads and writes through the exchange that uses it."""

    exchange: Exchange | None = None
    idle_since = 0.0
    _native_thread = 0

    def request(self, *args: Any, **kwargs: Any) -> None:
        self._parts: list[bytes] = []
        super().request(*args, **kwargs)
        if self.is_closed:
            self.connect()
        self.exchange, self._native_thread = _sending.get(), threading.get_native_id()
        # With a single write, the peer does not wake up once for the headers and again for the body.
        data, self._parts = b"".join(self._parts), []
        self.exchange._write(self, data)

    def send(self, data: Any) -> None:
        self._parts.append(data)

    def response_class(self, _socket: object, *args: Any, **kwargs: Any) -> http.client.HTTPResponse:  # type: ignore[override]  # only called
        return http.client.HTTPResponse(cast("socket.socket", _Reader(_sending.get())), *args, **kwargs)

    @property
    def is_connected(self) -> bool:
        """Whether this idle connection can be used. Otherwise, urllib3 reconnects before it sends anything."""
        # A socket that was opened before gevent replaced the socket class would block all greenlets.
        if not isinstance(self.sock, socket.socket):
            return False
        # A gevent socket works only in the native thread that opened it, and `socket` may be patched without `thread`.
        if hasattr(self.sock, "hub") and self._native_thread != threading.get_native_id():
            return False
        return time.monotonic() - self.idle_since < IDLE_CONNECTION_S and super().is_connected


class _TlsConnection(_Connection, HTTPSConnection):
    pass


class _IdleQueue:
    """Replaces urllib3's `LifoQueue`, whose lock would deadlock a signal handler that uses the client.

    It also closes the connections that a burst of requests has left behind.
    """

    def __init__(self, _size: int) -> None:
        self._idle: deque[_Connection] = deque()

    def get(self, **_: object) -> _Connection:
        try:
            return self._idle.pop()
        except IndexError:
            raise queue.Empty from None

    def put(self, connection: _Connection | None, **_: object) -> None:
        if connection is None or connection.exchange is None:
            return
        exchange, connection.exchange, now = connection.exchange, None, time.monotonic()
        if not exchange._release():
            connection.close()
        connection.idle_since = now
        self._idle.append(connection)
        with contextlib.suppress(IndexError):  # another thread has taken the last connection
            while len(self._idle) > MAX_CONNECTIONS or now - self._idle[0].idle_since > IDLE_CONNECTION_S:
                self._idle.popleft().close()


class _Pool(urllib3.HTTPConnectionPool):
    ConnectionCls = _Connection
    QueueCls: Any = _IdleQueue


class _TlsPool(urllib3.HTTPSConnectionPool):
    ConnectionCls = _TlsConnection
    QueueCls: Any = _IdleQueue


class ConnectionPools:
    """The connection pools and the open exchanges of one client. No method blocks. Not thread-safe."""

    def __init__(self, settings: ConnectionSettings) -> None:
        self._settings = settings
        self._tls = settings.ssl_context()
        self._pools: dict[str, tuple[urllib3.HTTPConnectionPool, float]] = {}
        """The pool of each endpoint, and the time of its last request."""
        self._exchanges: set[Exchange] = set()

    def begin(self, endpoint: str) -> Exchange:
        """Return a new exchange with an endpoint, which the caller must pass to `end`."""
        now = time.monotonic()
        # A context that was created before gevent replaced the class cannot wrap gevent's sockets.
        if self._tls is not None and type(self._tls) is not ssl.SSLContext:
            self._tls = self._settings.ssl_context()
            self._close_pools()
        self._close_pools(used_before=now - IDLE_CONNECTION_S)
        pool = self._pools[endpoint][0] if endpoint in self._pools else self._create_pool(endpoint)
        self._pools[endpoint] = pool, now
        exchange = Exchange(pool, urlsplit(endpoint).path)
        self._exchanges.add(exchange)
        return exchange

    def end(self, exchange: Exchange) -> None:
        self._exchanges.discard(exchange)
        exchange.close()

    def close(self) -> None:
        """Close the idle connections and interrupt the others."""
        for exchange in list(self._exchanges):
            exchange.interrupt()
        self._close_pools()

    def after_fork(self) -> None:
        for exchange in list(self._exchanges):
            exchange.disown()
        self._exchanges.clear()
        self._close_pools()  # closing a descriptor sends nothing while the parent has a copy

    def _create_pool(self, endpoint: str) -> urllib3.HTTPConnectionPool:
        url = urlsplit(endpoint)
        try:
            host = (url.hostname or "").encode("idna").decode()  # urllib3 needs another package for this
            if url.scheme == "https":
                return _TlsPool(host, url.port, ssl_context=self._tls)
            return _Pool(host, url.port)
        except (UnicodeError, HTTPError) as error:
            raise UnreachableError(str(error)) from error

    def _close_pools(self, used_before: float = float("inf")) -> None:
        for endpoint, (pool, used_at) in list(self._pools.items()):
            if used_at < used_before:
                self._pools.pop(endpoint, None)
                pool.close()
