"""Accept connections from other peers on the Raft port.

Invariants:
- Connections that have not completed the handshake are limited in number and closed after `handshake_timeout_s`.
- A new connection from a peer replaces its previous one, which delivers no further frames.
"""

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress

from quorate.connections.tls_errors import REMOTE_CLOCK_HINT, explain_validity_error
from quorate.consensus.protocol.messages import Hello
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.protocol.revocations import Certificate
from quorate.node.system.sockets import AcceptedSocket, Acceptor
from quorate.node.transport import handshake
from quorate.node.transport.connection_limits import HandshakeLimiter
from quorate.node.transport.frames import WireError
from quorate.node.transport.inbound import InboundConnection
from quorate.node.transport.rejections import RejectionLog
from quorate.node.transport.settings import PeerTls, TransportCallbacks, TransportSettings
from quorate.node.transport.sockets import configure_keepalive

ACCEPTS_PER_ITERATION = 8


class PeerListener:
    def __init__(
        self,
        settings: TransportSettings,
        callbacks: TransportCallbacks,
        tls: PeerTls | None,
        rejections: RejectionLog,
        is_peer_address: Callable[[str], bool],
        on_admitted: Callable[[PeerId], None],
    ) -> None:
        self._settings = settings
        self._callbacks = callbacks
        self._tls = tls
        self._rejections = rejections
        self._on_admitted = on_admitted
        self._loop = asyncio.get_running_loop()
        self._limiter = HandshakeLimiter(is_peer_address)
        self._pending: dict[InboundConnection, tuple[int, asyncio.TimerHandle]] = {}
        self._established: dict[PeerId, InboundConnection] = {}
        self._acceptor = Acceptor(ACCEPTS_PER_ITERATION, self._start_handshake, self._on_accept_failure)

    # --- Listening sockets ---

    async def open(self) -> int:
        """Start listening and return the port. Raises OSError if the address is unavailable."""
        return await self._acceptor.listen(*self._settings.listen, "raft")

    def close(self) -> None:
        self._acceptor.close()
        for connection in (*self._pending, *self._established.values()):
            connection.close()

    def connected(self) -> list[PeerId]:
        """Return the peers that have an established inbound connection."""
        return sorted(self._established)

    def _on_accept_failure(self, _listening: socket.socket, error: OSError) -> bool:
        self._rejections.record(self._loop.time(), "", "cannot_accept", str(error))
        return True

    # --- Pending connections ---

    def _start_handshake(self, sock: socket.socket, address: str) -> None:
        with suppress(OSError):  # If the socket is already closed, `_open` handles it.
            configure_keepalive(sock, self._settings.ack_timeout_s)
        connection = InboundConnection(self, address)
        slot = self._limiter.acquire(
            address,
            lambda: self.reject(connection, "evicted", "too many connections are waiting to complete the handshake"),
        )
        timeout_s = self._settings.handshake_timeout_s
        detail = f"the remote side sent no handshake within {timeout_s:g} s"
        deadline = self._loop.call_later(timeout_s, self.reject, connection, "handshake_timeout", detail)
        self._pending[connection] = (slot, deadline)
        accepted = AcceptedSocket(sock)
        connection.setup_task = self._loop.create_task(self._open(connection, accepted))
        connection.setup_task.add_done_callback(lambda setup_task: self._on_opened(setup_task, connection, accepted))

    async def _open(self, connection: InboundConnection, accepted: AcceptedSocket) -> None:
        if self._tls is None:
            await accepted.connect(lambda: connection)
            return
        try:
            await accepted.connect(lambda: connection, self._tls.server, self._settings.handshake_timeout_s)
        except (OSError, TimeoutError) as error:  # Includes ssl.SSLError.
            reason = explain_validity_error(error) or str(error) or f"no reason was given; {REMOTE_CLOCK_HINT}"
            self.reject(connection, "tls_failed", f"TLS handshake failed: {reason}")

    def _on_opened(
        self, setup_task: asyncio.Task[None], connection: InboundConnection, accepted: AcceptedSocket
    ) -> None:
        if not setup_task.cancelled() and setup_task.exception() is None:
            return
        accepted.close_if_unused()
        self.on_closed(connection)

    # --- ConnectionOwner ---

    def certificate_of(self, transport: asyncio.BaseTransport) -> Certificate | None:
        if self._tls is None:
            return None
        certificate = self._tls.verify(transport.get_extra_info("ssl_object"))
        if certificate is None:
            raise WireError("wrong_certificate", "the remote certificate does not belong to a peer of this cluster")
        return certificate

    def admit(self, connection: InboundConnection, hello: Hello, certificate: Certificate | None) -> bytes:
        local = self._callbacks.hello()
        handshake.validate_hello(hello, local, None, certificate.name if certificate else None)
        reason = self._callbacks.on_hello(hello, certificate)
        if reason is not None:
            connection.send_and_close(handshake.encode_rejection(reason, local.lineage))
            raise WireError("rejected", reason)
        if (older := self._established.get(hello.peer)) is not None:
            older.close()
        self._release_slot(connection)
        self._established[hello.peer] = connection
        self._on_admitted(hello.peer)
        return handshake.encode_hello(self._callbacks.hello())  # It now includes what `on_hello` has found.

    def disconnect(self, peer: PeerId) -> None:
        """Close a peer's inbound connection, if it has one."""
        connection = self._established.pop(peer, None)
        if connection is not None:
            connection.close()

    def deliver(self, peer: PeerId, frames: list[bytes]) -> None:
        self._callbacks.on_frames(peer, frames)

    def reject(self, connection: InboundConnection, code: str, detail: str) -> None:
        self._rejections.record(self._loop.time(), connection.address, code, detail)
        self.on_closed(connection)
        connection.close()

    def on_closed(self, connection: InboundConnection) -> None:
        self._release_slot(connection)
        peer = connection.hello.peer if connection.hello is not None else ""
        if self._established.get(peer) is connection:
            del self._established[peer]

    def _release_slot(self, connection: InboundConnection) -> None:
        held = self._pending.pop(connection, None)
        if held is not None:
            self._limiter.release(held[0])
            held[1].cancel()
