"""Settings and callbacks of the peer transport."""

import asyncio
import socket
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Protocol

import msgspec

from quorate.consensus.protocol.messages import Hello
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.protocol.revocations import Certificate
from quorate.node.config import Address
from quorate.node.transport.frames import WireError
from quorate.node.transport.handshake import HandshakeRejection

if TYPE_CHECKING:  # Only TLS needs `cryptography`, which is slow to import.
    from quorate.node.security.tls import ReloadableTls

KEEPALIVE_PROBES = 3


class TransportSettings(msgspec.Struct, frozen=True):
    listen: Address | None
    """None for a lone peer, which has no Raft port."""
    addresses: Mapping[PeerId, Address] = {}
    """The other peers in the cluster file. These addresses precede the advertised ones, so they can name a proxy."""
    tls: "ReloadableTls | None" = None
    handshake_timeout_s: float = 5.0
    """Time allowed for the handshake, including TLS."""
    connect_timeout_s: float = 2.0
    """Seconds after which a connection attempt is abandoned and retried.

    Relying on the kernel's exponential SYN backoff instead would delay reconnection after a network partition.
    """
    ack_timeout_s: float = 5.0
    """A connection is closed if the remote side acknowledges nothing for this long."""
    buffer_bytes: int = 64 * 1024 * 1024
    """Size of the send queue for each peer. Frames are dropped when it is full."""
    compress_above_bytes: int = 4096
    """Frames larger than this many bytes are compressed, except on loopback connections."""

    @property
    def receipt_delay_s(self) -> float:
        """How long the receiver of frames waits before it confirms them, so that one receipt covers many."""
        return self.ack_timeout_s / 2

    @property
    def receipt_timeout_s(self) -> float:
        """How long the sender of a frame waits for a receipt before it reconnects."""
        return self.ack_timeout_s * 2

    def certificate_of(self, transport: asyncio.BaseTransport) -> Certificate | None:
        """Return the remote peer's certificate, or None without TLS. Raises WireError for other certificates."""
        if self.tls is None:
            return None
        certificate = self.tls.identify(transport.get_extra_info("peercert") or {})
        if certificate is None or certificate.role != "peer":
            raise WireError("wrong_certificate", "the remote certificate does not belong to a peer of this cluster")
        return certificate

    def configure_socket(self, sock: socket.socket) -> None:
        """Make the kernel close a connection whose remote side acknowledges nothing for `ack_timeout_s`.

        TCP_USER_TIMEOUT (RFC 5482) covers unacknowledged data on Linux, and keepalive probes cover idle connections.
        """
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        interval_s = max(1, round(self.ack_timeout_s / (KEEPALIVE_PROBES + 1)))
        options = {
            "TCP_NODELAY": 1,
            "TCP_KEEPIDLE": interval_s,
            "TCP_KEEPALIVE": interval_s,  # The name of TCP_KEEPIDLE on macOS.
            "TCP_KEEPINTVL": interval_s,
            "TCP_KEEPCNT": KEEPALIVE_PROBES,
            "TCP_USER_TIMEOUT": round(self.ack_timeout_s * 1000),
        }
        for name, value in options.items():
            if hasattr(socket, name):
                sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


class TransportCallbacks(Protocol):
    """Callbacks that run on the event loop, never from inside a call to the transport."""

    def hello(self) -> Hello:
        """Return this peer's current handshake."""

    def on_hello(self, hello: Hello, certificate: Certificate | None) -> str | None:
        """Check a remote handshake and, with TLS, its certificate. Return the reason for rejecting it, or None."""

    def on_rejected(self, peer: PeerId, rejection: HandshakeRejection, certificate: Certificate | None) -> None:
        """Receive the response of a dialled peer that rejected this one and, with TLS, that peer's certificate."""

    def on_frames(self, peer: PeerId, frames: Sequence[bytes]) -> None:
        """Receive a batch of frames from one peer, in the order sent."""

    def on_connected(self, peer: PeerId) -> None:
        """Learn that the outbound connection to a peer is established."""

    def on_disconnected(self, peer: PeerId) -> None:
        """Learn that the outbound connection has dropped. Recently sent frames may be lost."""
