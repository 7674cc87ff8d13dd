"""Blocking HTTP requests with urllib3.

urllib3's timeouts apply to each read separately, and it cannot abort a request before the response headers have
arrived. The connection therefore shows its socket to the `Exchange`, which another thread can then shut down.

Invariants:
- A request is sent at most once. urllib3 neither retries it nor follows redirects.
- Interrupting an exchange never affects a later request on the same connection.
- A forked child never reads from, writes to or shuts down a connection of its parent.
"""

import contextlib
import io
import math
import os
import re
import socket
import ssl
import threading
import time
from collections.abc import Mapping
from typing import Any
from urllib.parse import urlsplit

import urllib3
from urllib3.connection import HTTPConnection, HTTPSConnection
from urllib3.exceptions import HTTPError

from quorate.connections import CONNECT_S, UnreachableError, unix
from quorate.connections.tls_errors import explain_validity_error
from quorate.platforms import delay_forks

READ_BYTES = 64 * 1024
MAX_SOCKET_TIMEOUT_S = 1_000_000.0
_NO_RETRIES = urllib3.Retry(False)
_LINE_BREAK = re.compile(r"[\r\n\0]")


class Exchange:
    """One request and its response.

    Attributes:
        deadline: The time by which the current operation must end.
        thread: The thread or greenlet that is performing an operation, or 0.
    """

    def __init__(self) -> None:
        self.deadline = math.inf
        self.thread = 0
        self._is_interrupted = self._is_sent = False
        self._response: urllib3.BaseHTTPResponse | None = None
        self._socket: socket.socket | None = None
        self._file: io.RawIOBase | None = None
        """Keeps the descriptor open until `close`, so that `interrupt` cannot hit another socket with its number."""

    def send(
        self, pool: urllib3.HTTPConnectionPool, method: str, target: str, headers: Mapping[str, str], data: bytes
    ) -> urllib3.BaseHTTPResponse:
        """Send a request and read the response headers. Raise `UnreachableError` if the request was not sent."""
        body = _Body(data)
        body.exchange = self
        timeout = urllib3.Timeout(total=self._remaining_s(), connect=CONNECT_S)
        try:
            response = self._response = pool.urlopen(
                method,
                target,
                body,
                {name: _encode_header(name, value) for name, value in headers.items()},
                retries=_NO_RETRIES,
                redirect=False,
                timeout=timeout,
                preload_content=False,
                decode_content=False,
            )
        except RecursionError as error:
            if self._is_sent:
                raise
            # gevent has patched `ssl` since the pool was chosen. The next attempt uses a new TLS context.
            raise UnreachableError("the TLS context is no longer usable") from error
        except HTTPError as error:
            cause = _to_os_error(error)
            if self._is_sent:
                raise cause from None
            if isinstance(cause, TimeoutError):
                raise UnreachableError(f"no connection within {timeout.connect_timeout:.2g} s") from cause
            explanation = explain_validity_error(cause, (pool.host, pool.port or 443))
            raise UnreachableError(explanation or cause.strerror or str(cause)) from cause
        # `http.client` accepts the end of the stream as the end of the headers.
        ends_at_close = response.version < 11 or "close" in response.headers.get("Connection", "").lower()
        if response.status < 200 or (response.length_remaining is None and not (response.chunked or ends_at_close)):
            raise ConnectionError("invalid HTTP response: the headers are incomplete")
        return response

    def read(self) -> bytes:
        """Return the next part of the response body, or b"" at its end."""
        assert self._response is not None
        if (connected := self._socket) is not None:
            connected.settimeout(self._remaining_s())
        try:
            data = self._response.read1(READ_BYTES)
        except HTTPError as error:
            raise _to_os_error(error) from None
        if self._is_interrupted:  # A socket that was shut down looks like the end of the response.
            raise ConnectionAbortedError("the client closed the connection")
        return data

    def attach(self, connected: socket.socket) -> float:
        """Record the socket on which the request is about to be sent, and return the time that is left."""
        self._file = connected.makefile("rb", buffering=0)
        self._socket = connected
        timeout_s = self._remaining_s()
        self._is_sent = True
        return timeout_s

    def release(self) -> bool:
        """Give up the socket, and return whether it can carry another request."""
        self._socket = None  # In this order, a concurrent `interrupt` either finds no socket or is noticed here.
        return not self._is_interrupted

    def interrupt(self) -> None:
        """Make the current and all later operations fail. Any thread may call this, but not during `close`."""
        was_interrupted = self._is_interrupted
        self._is_interrupted = True
        if (connected := self._socket) is None or was_interrupted:
            return
        # `SSLSocket.shutdown` discards the TLS state first, so a concurrent write could be sent as plain text.
        with contextlib.suppress(OSError, ValueError):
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
        resources = (self._response, self._file)
        self._response = None
        self._socket = None
        for resource in resources:
            if resource is not None:
                resource.close()

    def _remaining_s(self) -> float:
        if self._is_interrupted:
            raise ConnectionAbortedError("the client closed the connection")
        if (remaining_s := self.deadline - time.monotonic()) <= 0:
            raise TimeoutError
        return min(remaining_s, MAX_SOCKET_TIMEOUT_S)


class SocketStream(Exchange):
    """A connection without HTTP. It has the deadlines of an exchange, and is interrupted and disowned like one."""

    def connect(self, pool: urllib3.HTTPConnectionPool) -> None:
        """Open a connection with the settings of a pool, or raise `UnreachableError`."""
        timeout_s = min(CONNECT_S, self._remaining_s())
        connection: Any = pool.ConnectionCls(pool.host, pool.port, timeout=timeout_s, **pool.conn_kw)
        try:
            connection.connect()
            self._socket = connection.sock
            connection.sock = None
        except (HTTPError, OSError, RecursionError) as error:  # See `send` for the last one.
            cause = _to_os_error(error) if isinstance(error, HTTPError) else error
            raise UnreachableError(getattr(cause, "strerror", None) or str(cause)) from error
        finally:
            connection.close()
        self._socket_class = socket.socket
        self._native_thread = threading.get_native_id()

    def exchange(self, data: bytes) -> bytes:
        """Send `data`, and wait until some bytes have arrived. Raise `OSError` if the connection is closed."""
        connected = self._require_socket()
        unsent = memoryview(data)
        try:
            while unsent:  # With TLS, `sendall` would allow the whole timeout for each record.
                connected.settimeout(self._remaining_s())
                unsent = unsent[connected.send(unsent) :]
        except TimeoutError:
            self.interrupt()  # Only a part of the data may have been sent.
            raise
        connected.settimeout(self._remaining_s())
        return self._receive(connected)

    def poll(self) -> bytes:
        """Return some of the bytes that have arrived. Raise `OSError` unless the caller can use the connection."""
        connected = self._require_socket()
        # A gevent socket works only in the native thread that opened it, and an older socket would block all greenlets.
        is_foreign = hasattr(connected, "hub") and self._native_thread != threading.get_native_id()
        if is_foreign or self._socket_class is not socket.socket:
            raise ConnectionAbortedError("the connection belongs to another thread, or predates gevent's patches")
        connected.settimeout(0.0)
        try:
            return self._receive(connected)
        except (BlockingIOError, ssl.SSLWantReadError):
            return b""

    def close(self) -> None:
        connected = self._socket
        self._socket = None
        if connected is not None:
            connected.close()

    def _require_socket(self) -> socket.socket:
        if self._socket is None or self._is_interrupted:
            raise ConnectionAbortedError("the client closed the connection")
        return self._socket

    def _receive(self, connected: socket.socket) -> bytes:
        if not (data := connected.recv(READ_BYTES)):
            raise ConnectionResetError("the connection is closed")
        return data


class _Body(bytes):
    """A request body that identifies its exchange to the connection which urllib3 chooses."""

    exchange: Exchange


class _Connection(HTTPConnection):
    def request(self, method: str, url: str, body: Any = None, *args: Any, **kwargs: Any) -> None:
        if self.is_closed:
            self.connect()
        self._exchange: Exchange = body.exchange
        self._native_thread, self.timeout = threading.get_native_id(), self._exchange.attach(self.sock)
        self._unsent: list[bytes] = []
        super().request(method, url, body or None, *args, **kwargs)
        parts = self._unsent
        self._unsent = []
        # A server may respond to a large request and disconnect without reading all of it.
        with contextlib.suppress(ConnectionError, ssl.SSLEOFError):
            for part in parts if len(body) > READ_BYTES else [b"".join(parts)]:
                self.sock.sendall(part)

    def send(self, data: Any) -> None:
        """Collect the headers and the body. Sending a short request in one write wakes the server only once."""
        self._unsent.append(data)

    @property
    def is_connected(self) -> bool:
        """Whether the pool can reuse this idle connection. Otherwise, it reconnects before it sends anything."""
        # A gevent socket works only in the native thread that opened it, and `socket` may be patched without `thread`.
        is_foreign = hasattr(self.sock, "hub") and self._native_thread != threading.get_native_id()
        return self._exchange.release() and not is_foreign and super().is_connected


class _TlsConnection(_Connection, HTTPSConnection):
    def connect(self) -> None:
        with delay_forks():  # OpenSSL takes global locks during a handshake.
            super().connect()


class _UnixConnection(_Connection):
    def __init__(self, *args: Any, socket_path: str, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._socket_path = socket_path

    def connect(self) -> None:
        self.sock = unix.connect(self._socket_path)
        self.sock.setblocking(True)  # urllib3 sets a timeout before each request.


def create_pool(endpoint: str, tls: ssl.SSLContext | None, size: int) -> urllib3.HTTPConnectionPool:
    """Create a pool that keeps up to `size` connections to an endpoint."""
    if path := unix.find_socket_path(endpoint):
        pool = urllib3.HTTPConnectionPool("localhost", maxsize=size, socket_path=path)
        pool.ConnectionCls = _UnixConnection
        return pool
    url = urlsplit(endpoint)
    options: dict[str, Any] = {"ssl_context": tls} if url.scheme == "https" else {}
    try:
        host = (url.hostname or "").encode("idna").decode()  # urllib3 needs another package for this
        pool_class = urllib3.HTTPSConnectionPool if options else urllib3.HTTPConnectionPool
        pool = pool_class(host, url.port, maxsize=size, **options)
    except (UnicodeError, HTTPError) as error:
        raise UnreachableError(str(error)) from error
    pool.ConnectionCls = _TlsConnection if options else _Connection
    return pool


def _encode_header(name: str, value: str) -> str:
    """Return the text that `http.client`, which uses Latin-1, sends as the UTF-8 encoding of `value`."""
    if _LINE_BREAK.search(value):
        raise ValueError(f"the value of the {name} header contains a line break or a null character")
    return value.encode(errors="surrogateescape").decode("latin-1")


def _to_os_error(error: HTTPError) -> OSError:
    """Return the operating system's error behind one of urllib3, whose own messages describe its objects."""
    causes = (cause for cause in (error.__cause__, *error.args) if isinstance(cause, OSError))
    return next(causes, None) or ConnectionError(f"invalid HTTP response: {error!s:.200}")
