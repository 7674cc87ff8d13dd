"""Accepts connections and consults the connection limiter before spending memory or starting a TLS handshake."""

import asyncio
import contextlib
import errno
import os
import socket
import ssl
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import structlog

from quorate.connections.tls_errors import explain_validity_error
from quorate.node.admission.errors import ProblemError
from quorate.node.http.connection_limits import TOO_MANY_FILES, ConnectionLimiter, ConnectionSlot
from quorate.node.http.response import serialize_problem
from quorate.node.system.sockets import PAUSE_S, AcceptedSocket, Acceptor

TLS_SHUTDOWN_TIMEOUT_S: Final = 1.0
TLS_WARNING_INTERVAL_S: Final = 60.0
ACCEPT_BATCH_SIZE: Final = 64
RESOURCE_ERRNOS: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})

log = structlog.get_logger(__name__)


@dataclass
class HttpListener:
    """Listens on the HTTP port or the Unix socket, and creates a protocol object for each admitted connection."""

    loop: asyncio.AbstractEventLoop
    limiter: ConnectionLimiter
    protocol_factory: Callable[[ConnectionSlot], asyncio.Protocol]
    tls: ssl.SSLContext | None
    handshake_s: float
    _handshakes: set[asyncio.Task[None]] = field(default_factory=set)
    _spare: int | None = None
    _next_tls_warning_at: float = float("-inf")

    def __post_init__(self) -> None:
        self._acceptor = Acceptor(ACCEPT_BATCH_SIZE, self._admit, self._on_accept_failure, self._may_accept)

    async def listen(self, host: str, port: int) -> int:
        """Start listening and return the bound port. Raise an `OSError` that names the address on failure."""
        bound = await self._acceptor.listen(host, port, "http")
        self._open_spare()
        return bound

    def listen_on_socket(self, path: Path, *, is_locked: bool) -> None:
        """Start listening on a Unix socket. See `Acceptor.listen_on_socket`."""
        self._acceptor.listen_on_socket(path, is_locked=is_locked)
        self._open_spare()

    def close(self) -> None:
        self._close_spare()
        self._acceptor.close()
        for task in self._handshakes:
            task.cancel()

    def _may_accept(self, listening: socket.socket, accepted: int) -> bool:
        # Only the first connection is known to be waiting, so only that one justifies an eviction. The event loop
        # tries again while it closes the evicted connection.
        return self._has_free_descriptor(listening) or not (accepted or self.limiter.free_descriptor())

    def _on_accept_failure(self, listening: socket.socket, failure: OSError) -> bool:
        if failure.errno in RESOURCE_ERRNOS and self._reject_with_spare(listening):
            return False
        log.warning("http.accept_paused", reason=failure.strerror, pause_s=PAUSE_S)
        return True

    def _reject_with_spare(self, listening: socket.socket) -> bool:
        """Use the spare descriptor to reject a waiting connection, which would otherwise hang in the backlog."""
        self._close_spare()
        try:
            connected, _ = listening.accept()
        except OSError as failure:
            return failure.errno not in RESOURCE_ERRNOS
        else:
            self.limiter.rejected += 1
            self._reject(connected, TOO_MANY_FILES)
            return True
        finally:
            self._open_spare()

    def _open_spare(self) -> None:
        with contextlib.suppress(OSError):  # The next rejection tries again.
            self._spare = os.open(os.devnull, os.O_RDONLY)

    def _close_spare(self) -> None:
        if self._spare is not None:
            os.close(self._spare)
            self._spare = None

    def _reject(self, connected: socket.socket, problem: ProblemError) -> None:
        if self.tls is None:
            with contextlib.suppress(OSError):  # The response is best effort.
                connected.send(serialize_problem(problem), socket.MSG_DONTWAIT)
        connected.close()

    def _has_free_descriptor(self, listening: socket.socket) -> bool:
        """Return whether the next accepted socket would get a descriptor that it may keep."""
        try:
            probe = os.dup(listening.fileno())
        except OSError:
            return False
        os.close(probe)
        return not self.limiter.is_reserved(probe)

    def _admit(self, connected: socket.socket, address: str) -> None:
        try:
            slot = self.limiter.admit(address, self.loop.time(), connected.fileno())
        except ProblemError as problem:
            self._reject(connected, problem)
            return
        accepted = AcceptedSocket(connected)
        task = self.loop.create_task(self._handshake(accepted, slot))
        slot.close = lambda _problem: task.cancel()
        self._handshakes.add(task)
        task.add_done_callback(lambda _task: self._on_handshake_done(task, accepted, slot))

    def _on_handshake_done(self, task: asyncio.Task[None], accepted: AcceptedSocket, slot: ConnectionSlot) -> None:
        self._handshakes.discard(task)
        accepted.close_if_unused()
        if task.cancelled():  # The connection was evicted.
            self.limiter.release(slot)

    async def _handshake(self, accepted: AcceptedSocket, slot: ConnectionSlot) -> None:
        """Perform the TLS handshake, if any, and hand the socket to its protocol."""
        try:
            await accepted.connect(
                lambda: self.protocol_factory(slot), self.tls, self.handshake_s, TLS_SHUTDOWN_TIMEOUT_S
            )
        except OSError as error:  # Includes `ssl.SSLError`.
            self.limiter.release(slot)
            # Other failures are routine. This one may be the fault of this host, and the client receives no reason.
            if (reason := explain_validity_error(error)) and self.loop.time() >= self._next_tls_warning_at:
                self._next_tls_warning_at = self.loop.time() + TLS_WARNING_INTERVAL_S
                log.warning("tls.client_rejected", reason=reason)
