"""Blocking HTTP connections.

Invariants:
- Every send and receive observes the caller's deadline, so a peer that responds slowly cannot extend it.
- Another thread can interrupt a connection, but only the thread that uses it closes it.
- A forked child never reads from, writes to or shuts down a connection of its parent.
"""

import contextlib
import os
import socket
import ssl
import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable
from typing import Any, TypeVar
from urllib.parse import urlsplit

from quorate.client.protocol.messages import ClientRequest
from quorate.client.protocol.settings import ConnectionSettings
from quorate.client.transport.backend import CONNECT_S, IDLE_CONNECTION_S, MAX_CONNECTIONS, UnreachableError
from quorate.http_wire import ResponseParser, encode_request
from quorate.tls_errors import explain_validity_error

T = TypeVar("T")

READ_BYTES = 64 * 1024
MAX_SOCKET_TIMEOUT_S = 3600.0
"""Longer waits are split, because a socket rejects very large timeouts."""


class Connection:
    """A connection to one endpoint, which carries one request at a time.

    Attributes:
        status: Status code of the current response.
        headers: Headers of the current response, with names in title case.
    """

    def __init__(self, endpoint: str, tls: ssl.SSLContext | None) -> None:
        self.endpoint = endpoint
        self.status = 0
        self.headers: dict[str, str] = {}
        self.idle_since = 0.0
        self._url = urlsplit(endpoint)
        self._tls = tls
        self._host_header = ""
        self._socket = _DeadlineSocket()
        self._native_thread = 0
        self._response: ResponseParser | None = None

    def send(self, request: ClientRequest, deadline: float) -> None:
        """Send a request and read the response headers. Raise `UnreachableError` if the request was not sent."""
        self._socket.deadline = deadline
        if self._socket.raw is None:
            self._connect()
        response = self._response = ResponseParser(request.method)
        # A server may respond to a large request and disconnect without reading all of it.
        with contextlib.suppress(ConnectionError, ssl.SSLEOFError):
            target = self._url.path + request.target
            self._socket.send_all(
                encode_request(request.method, target, self._host_header, request.headers, request.body)
            )
        while not response.status:
            response.feed(self._socket.receive())
        self.status, self.headers = response.status, response.headers

    def read_buffered(self) -> bytes | None:
        """Return the next part of the response body or b"" at its end, or None if that would block."""
        response = self._response
        if response is None:
            return b""
        return response.take_body() or (b"" if response.is_complete else None)

    def read(self, deadline: float) -> bytes:
        """Return the next part of the response body, or b"" at its end."""
        response = self._response
        assert response is not None
        self._socket.deadline = deadline
        while not (chunk := response.take_body()) and not response.is_complete:
            response.feed(self._socket.receive())
        return chunk

    def finish(self) -> bool:
        """End the current request, and return whether the connection can carry another."""
        response, self._response = self._response, None
        if response is None:
            return False
        response.close()
        return response.is_complete and response.keep_alive and not self._socket.is_interrupted

    def is_reusable(self) -> bool:
        """Return whether this idle connection is still open at both ends."""
        raw = self._socket.raw
        # A socket that was opened before gevent replaced the socket class would block all greenlets.
        if not isinstance(raw, socket.socket):
            return False
        # A gevent socket works only in the native thread that opened it, and `socket` may be patched without `thread`.
        if hasattr(raw, "hub") and self._native_thread != threading.get_native_id():
            return False
        try:
            raw.settimeout(0)
            raw.recv(1)
        except OSError as error:
            return isinstance(error, BlockingIOError | ssl.SSLWantReadError)
        return False

    def interrupt(self) -> None:
        """Make the current and all later operations fail. Any thread may call this method."""
        was_interrupted, self._socket.is_interrupted = self._socket.is_interrupted, True
        if self._socket.raw is None or was_interrupted:
            return
        # `SSLSocket.shutdown` discards the TLS state first, so a concurrent write could be sent as plain text.
        with contextlib.suppress(OSError):
            plain = socket.socket(fileno=self._socket.raw.fileno())
            try:
                plain.shutdown(socket.SHUT_RDWR)
            finally:
                plain.detach()

    def disown(self) -> None:
        """Detach a forked child from this connection, which stays open in the parent."""
        self._socket.is_interrupted = True
        # Greenlets survive a fork, so one may be waiting on the descriptor. Closing it would allow its reuse.
        if self._socket.raw is not None:
            with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as unconnected:
                os.dup2(unconnected.fileno(), self._socket.raw.fileno(), inheritable=False)

    def close(self) -> None:
        self._socket.is_interrupted = True
        if self._socket.raw is not None:
            self._socket.raw.close()

    def _connect(self) -> None:
        timeout_s = min(CONNECT_S, self._socket.remaining_s())
        try:
            self._host_header = (
                self._url.netloc if self._url.netloc.isascii() else self._url.netloc.encode("idna").decode()
            )
            self._socket.raw = self._open_socket(timeout_s)
        except TimeoutError as error:
            raise UnreachableError(f"no connection within {timeout_s:.2g} s") from error
        except (OSError, UnicodeError) as error:
            explanation = explain_validity_error(error, (self._url.hostname or "", self._url.port or 443))
            raise UnreachableError(explanation or getattr(error, "strerror", None) or str(error)) from error
        self._native_thread = threading.get_native_id()

    def _open_socket(self, timeout_s: float) -> socket.socket:
        host, is_secure = self._url.hostname, self._url.scheme == "https"
        plain = socket.create_connection((host, self._url.port or (443 if is_secure else 80)), timeout_s)
        try:
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if not is_secure:
                return plain
            return (self._tls or ssl.create_default_context()).wrap_socket(plain, server_hostname=host)
        except BaseException:
            plain.close()
            raise


class _DeadlineSocket:
    """A socket that applies one deadline to all operations."""

    def __init__(self) -> None:
        self.raw: socket.socket | None = None
        self.deadline = 0.0
        self.is_interrupted = False

    def remaining_s(self) -> float:
        if self.is_interrupted:
            raise ConnectionAbortedError("the client closed the connection")
        remaining_s = self.deadline - time.monotonic()
        if remaining_s <= 0:
            raise TimeoutError
        return min(remaining_s, MAX_SOCKET_TIMEOUT_S)

    def send_all(self, data: bytes) -> None:
        assert self.raw is not None
        remaining = memoryview(data)
        while remaining:
            remaining = remaining[self._transfer(self.raw.send, remaining) :]

    def receive(self) -> bytes:
        assert self.raw is not None
        data = self._transfer(self.raw.recv, READ_BYTES)
        if not data and self.is_interrupted:
            raise ConnectionAbortedError("the client closed the connection")
        return data

    def _transfer(self, operation: Callable[[Any], T], argument: object) -> T:
        assert self.raw is not None
        while True:
            self.raw.settimeout(self.remaining_s())
            with contextlib.suppress(TimeoutError):
                return operation(argument)


class ConnectionPool:
    """The connections of one client. No method blocks. Not thread-safe."""

    def __init__(self, settings: ConnectionSettings) -> None:
        self._settings = settings
        self._tls = settings.ssl_context()
        self._idle: defaultdict[str, deque[Connection]] = defaultdict(deque)
        """The idle connections of each endpoint, oldest first."""
        self._busy: set[Connection] = set()

    def acquire(self, endpoint: str) -> Connection:
        """Return an idle connection to the endpoint, or a new one that connects when it is first used."""
        self._close_idle(before=time.monotonic() - IDLE_CONNECTION_S)
        connection = self._pop_idle(endpoint) or Connection(endpoint, self._tls_context())
        self._busy.add(connection)
        return connection

    def release(self, connection: Connection) -> None:
        self._busy.discard(connection)
        if connection.finish() and len(self._idle[connection.endpoint]) < MAX_CONNECTIONS:
            connection.idle_since = time.monotonic()
            self._idle[connection.endpoint].append(connection)
        else:
            connection.close()

    def close(self) -> None:
        """Close the idle connections and interrupt the others."""
        self._close_idle(before=float("inf"))
        for connection in list(self._busy):
            connection.interrupt()

    def after_fork(self) -> None:
        self._close_idle(before=float("inf"))  # closing a descriptor sends nothing while the parent has a copy
        for connection in list(self._busy):
            connection.disown()
        self._busy.clear()

    def _pop_idle(self, endpoint: str) -> Connection | None:
        idle = self._idle.get(endpoint)
        while idle:
            connection = idle.pop()
            if connection.is_reusable():
                return connection
            connection.close()
        return None

    def _close_idle(self, before: float) -> None:
        for endpoint, idle in list(self._idle.items()):
            while idle and idle[0].idle_since < before:
                idle.popleft().close()
            if not idle:
                self._idle.pop(endpoint, None)

    def _tls_context(self) -> ssl.SSLContext | None:
        # A context that was created before gevent replaced the class cannot wrap gevent's sockets.
        if not isinstance(self._tls, ssl.SSLContext):
            self._tls = self._settings.ssl_context()
        return self._tls
