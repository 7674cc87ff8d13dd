"""Settings and callbacks of the peer transport."""

import ssl
from collections.abc import Callable

import msgspec

from quorate.consensus.protocol.messages import Hello
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.protocol.revocations import Certificate
from quorate.node.transport.handshake import HandshakeRejection

Address = tuple[str, int]
"""A host name or IP address, and a port."""


class TransportSettings(msgspec.Struct, frozen=True):
    me: PeerId
    listen: Address
    """The address to listen on. Port 0 selects a free port, available as `Transport.port`."""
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


class PeerTls(msgspec.Struct, frozen=True):
    """Mutual TLS settings. `client()` is called for each connection so that rotated certificates take effect."""

    server: ssl.SSLContext
    client: Callable[[], ssl.SSLContext]
    verify: Callable[[ssl.SSLObject], Certificate | None]
    """Returns the remote certificate, or None if it does not belong to a peer of this cluster."""


class TransportCallbacks(msgspec.Struct, frozen=True):
    """Callbacks that run on the event loop, never from inside a call to the transport."""

    hello: Callable[[], Hello]
    """Returns this peer's current handshake."""
    on_hello: Callable[[Hello, Certificate | None], str | None]
    """Checks a remote handshake and, with TLS, its certificate. Returns the reason for rejecting it, or None."""
    on_rejected: Callable[[PeerId, HandshakeRejection, Certificate | None], None]
    """Receives the response of a dialled peer that rejected this one and, with TLS, that peer's certificate."""
    on_frames: Callable[[PeerId, list[bytes]], None]
    """Receives a batch of frames from one peer, in the order sent."""
    on_connected: Callable[[PeerId], None]
    """Called when the outbound connection to a peer is established."""
    on_disconnected: Callable[[PeerId], None]
    """Called when the outbound connection drops. Recently sent frames may be lost."""
