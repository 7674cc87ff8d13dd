"""Accept connections from other peers on the Raft port, and read a handshake and then frames from each.

Invariants:
- Connections that have not completed the handshake are closed after `handshake_timeout_s`.
- Their number is limited per address and for all unknown addresses together. At a limit, the oldest one is evicted, so
  a peer that sends its handshake promptly always gets through.
- Addresses of configured peers have reserved slots that other addresses cannot use. A low open-file limit reduces the
  number of slots of both kinds.
- A new connection from a peer replaces its previous one. A closed connection delivers no further frames.
- Data that follows the handshake is confirmed with a receipt within `receipt_delay_s`, even if it is part of a frame.
- Every rejection is counted. Each combination of address and reason is logged at most once per `LOG_INTERVAL_S`.
"""

import asyncio
import socket
from collections import Counter
from collections.abc import Container, Mapping
from contextlib import suppress
from typing import TypeVar, cast

import structlog

from quorate.connections.tls_errors import REMOTE_CLOCK_HINT, explain_validity_error
from quorate.consensus.protocol.messages import Hello
from quorate.consensus.protocol.ports import PeerId
from quorate.node.system.open_files import MAX_HANDSHAKES, handshake_capacity, open_file_limit
from quorate.node.system.sockets import AcceptedSocket, Acceptor
from quorate.node.transport.frames import RECEIPT, FrameReader, WireError
from quorate.node.transport.handshake import (
    MAX_REASON_LENGTH,
    HandshakeReader,
    HandshakeRejection,
    encode_hello,
    validate_hello,
)
from quorate.node.transport.outbound import OutboundLink
from quorate.node.transport.settings import TransportCallbacks, TransportSettings

T = TypeVar("T")

ACCEPTS_PER_ITERATION = 8
MAX_PER_ADDRESS = 16
MAX_PER_PEER_ADDRESS = 64
MAX_UNKNOWN = 128
LOG_INTERVAL_S = 900.0
MAX_LOGGED_REJECTIONS = 1024

log = structlog.get_logger(__name__)


def choose_evicted(pending: Mapping[T, str], address: str, peer_addresses: Container[str]) -> T | None:
    """Return the connection that must make room for one from `address`. `pending` has their addresses, oldest first."""
    is_peer = address in peer_addresses
    capacity = handshake_capacity(open_file_limit())
    same_kind = [connection for connection, other in pending.items() if (other in peer_addresses) == is_peer]
    same_address = [connection for connection in same_kind if pending[connection] == address]
    if len(same_address) >= (MAX_PER_PEER_ADDRESS if is_peer else MAX_PER_ADDRESS):
        return same_address[0]
    for_unknown = capacity * MAX_UNKNOWN // MAX_HANDSHAKES
    return same_kind[0] if len(same_kind) >= (capacity - for_unknown if is_peer else for_unknown) else None


class PeerListener:
    """Accepts connections and keeps track of them. `links` are the current outbound links, by peer."""

    def __init__(
        self, settings: TransportSettings, callbacks: TransportCallbacks, links: Mapping[PeerId, OutboundLink]
    ) -> None:
        self.settings = settings
        self.callbacks = callbacks
        self.links = links
        self.pending: dict[InboundConnection, str] = {}
        """The address of each connection that has not completed the handshake, oldest first."""
        self.established: dict[PeerId, InboundConnection] = {}
        self.rejections = Counter[str]()
        """The number of rejected connections and frames, by reason."""
        self._logged_at: dict[tuple[str, str], float] = {}
        self.acceptor = Acceptor(ACCEPTS_PER_ITERATION, self._accept, self._on_accept_failure)

    def close(self) -> None:
        self.acceptor.close()
        for connection in (*self.pending, *self.established.values()):
            connection.close()

    def record_rejection(self, address: str, code: str, detail: str) -> None:
        self.rejections[code] += 1
        key = (address, code)
        now = asyncio.get_running_loop().time()
        if key not in self._logged_at or now - self._logged_at[key] >= LOG_INTERVAL_S:
            self._logged_at[key] = now
            if len(self._logged_at) > MAX_LOGGED_REJECTIONS:
                del self._logged_at[next(iter(self._logged_at))]
            log.warning("transport.rejected", address=address, reason=code, detail=detail)

    def _on_accept_failure(self, _listening: socket.socket, error: OSError) -> bool:
        self.record_rejection("", "cannot_accept", str(error))
        return True

    def _accept(self, sock: socket.socket, address: str) -> None:
        with suppress(OSError):  # If the socket is already closed, the setup of the connection fails.
            self.settings.configure_socket(sock)
        if evicted := choose_evicted(self.pending, address, {link.remote_ip for link in self.links.values()}):
            evicted.reject("evicted", "too many connections are waiting to complete the handshake")
        self.pending[InboundConnection(self, AcceptedSocket(sock), address)] = address


class InboundConnection(asyncio.Protocol):
    """An accepted connection. It starts its own setup, and updates the listener's record of it."""

    def __init__(self, listener: PeerListener, accepted: AcceptedSocket, address: str) -> None:
        self._listener = listener
        self._accepted = accepted
        self._address = address
        self._transport: asyncio.Transport | None = None
        self._handshake = HandshakeReader()
        self._frames = FrameReader()
        self._closed = False
        self._receipt_timer: asyncio.TimerHandle | None = None
        self._peer: PeerId | None = None
        """The remote peer, once its handshake has been accepted."""
        loop = asyncio.get_running_loop()
        timeout_s = listener.settings.handshake_timeout_s
        tls = listener.settings.tls
        detail = f"the remote side sent no handshake within {timeout_s:g} s"
        self._deadline = loop.call_later(timeout_s, self.reject, "handshake_timeout", detail)
        self._setup = loop.create_task(accepted.connect(lambda: self, tls.raft_server if tls else None, timeout_s))
        self._setup.add_done_callback(self._on_setup_done)

    def _on_setup_done(self, setup: asyncio.Task[None]) -> None:
        error = None if setup.cancelled() else setup.exception()
        if error is not None and self._listener.settings.tls is not None:
            reason = explain_validity_error(error) or str(error) or f"no reason was given; {REMOTE_CLOCK_HINT}"
            self.reject("tls_failed", f"TLS handshake failed: {reason}")
        if error is not None or setup.cancelled():
            self._accepted.close_if_unused()
            self.connection_lost(None)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)  # uvloop transports do not subclass it.
        if self._closed:
            self._transport.abort()
            return
        try:
            self._certificate = self._listener.settings.certificate_of(transport)
        except WireError as error:
            self.reject(error.code, str(error))

    def data_received(self, data: bytes) -> None:
        try:
            if not self._closed and self._peer is None and (read := self._handshake.feed(data)):
                hello, data = read
                self._admit(hello)
            if self._closed or self._peer is None or not data:
                return
            if self._receipt_timer is None:
                delay_s = self._listener.settings.receipt_delay_s
                self._receipt_timer = asyncio.get_running_loop().call_later(delay_s, self._send_receipt)
            if frames := self._frames.feed(data):
                self._listener.callbacks.on_frames(self._peer, frames)
        except WireError as error:
            self.reject(error.code, str(error))

    def _send_receipt(self) -> None:
        self._receipt_timer = None
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(RECEIPT)

    def connection_lost(self, _exc: Exception | None) -> None:
        self._closed = True
        self._deadline.cancel()
        if self._receipt_timer is not None:
            self._receipt_timer.cancel()
        self._listener.pending.pop(self, None)
        if self._peer is not None and self._listener.established.get(self._peer) is self:
            del self._listener.established[self._peer]

    def reject(self, code: str, detail: str, response: bytes = b"") -> None:
        self._listener.record_rejection(self._address, code, detail)
        self.close(response)

    def close(self, response: bytes = b"") -> None:
        """Abort the connection, or close it after sending a response."""
        self.connection_lost(None)
        if self._transport is None:
            self._setup.cancel()
        elif response:
            self._transport.write(response)
            self._transport.close()
        else:
            self._transport.abort()

    def _admit(self, hello: Hello) -> None:
        listener = self._listener
        local = self._listener.callbacks.hello()
        validate_hello(hello, local, None, self._certificate)
        if (reason := listener.callbacks.on_hello(hello, self._certificate)) is not None:
            self.reject("rejected", reason, encode_hello(HandshakeRejection(reason[:MAX_REASON_LENGTH], local.lineage)))
            return
        if hello.peer in listener.established:
            listener.established[hello.peer].close()
        self._deadline.cancel()
        listener.pending.pop(self, None)
        self._peer = hello.peer
        listener.established[hello.peer] = self
        if hello.peer in listener.links:
            listener.links[hello.peer].skip_backoff()
        assert self._transport is not None
        self._transport.write(encode_hello(listener.callbacks.hello()))  # It now includes what `on_hello` has found.
