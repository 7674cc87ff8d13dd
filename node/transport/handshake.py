"""The handshake that both sides send at the start of a peer connection.

It consists of the magic bytes, a 2-byte big-endian length of at most 32 KiB, and a msgpack-encoded `Hello`.

Invariant: a connection is rejected at the first byte that does not match the magic, and no frames are read until its
handshake is accepted.
"""

import struct

import msgspec

from quorate.consensus.protocol.codec import DECODE_ERRORS
from quorate.consensus.protocol.lineage import Lineage
from quorate.consensus.protocol.messages import Hello
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.protocol.revocations import Certificate
from quorate.node.transport.frames import WireError

MAGIC = b"QUORATE\x01"
MAX_HELLO_BYTES = 32 * 1024
MAX_REASON_LENGTH = 500

_LENGTH = struct.Struct("!H")
_HEADER_BYTES = len(MAGIC) + _LENGTH.size
_encode = msgspec.msgpack.Encoder().encode


class HandshakeRejection(msgspec.Struct, frozen=True, array_like=True, tag="no"):
    """Sent instead of a `Hello`, so that the rejected peer can log the reason."""

    reason: str
    lineage: Lineage = Lineage()
    """The sender's lineage, from which the rejected peer can tell whether its cluster was superseded."""
    code: str = ""
    """For a temporary peer, the rejection of `TemporaryPeers.admit`, which says whether another attempt can succeed."""


class HandshakeRejectedError(WireError):
    """The remote peer answered the handshake with a rejection."""

    def __init__(self, rejection: HandshakeRejection) -> None:
        super().__init__("rejected_by_peer", f"rejected by remote peer: {rejection.reason}")
        self.rejection = rejection


_decode = msgspec.msgpack.Decoder(Hello | HandshakeRejection).decode
_HTTP_METHODS = (b"GET ", b"POST", b"HEAD", b"PUT ", b"DELE", b"OPTI", b"PATC", b"CONN", b"TRAC", b"PRI ")
_TLS_HANDSHAKE = b"\x16\x03"


def encode_hello(hello: Hello | HandshakeRejection) -> bytes:
    """Encode a handshake. Raises ValueError if it exceeds MAX_HELLO_BYTES."""
    encoded = _encode(hello)
    if len(encoded) > MAX_HELLO_BYTES:
        raise ValueError(f"handshake too large: {len(encoded)} bytes, expected at most {MAX_HELLO_BYTES}")
    return MAGIC + _LENGTH.pack(len(encoded)) + encoded


class HandshakeReader:
    """Reads the handshake from the start of a stream, with bounded buffering."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> tuple[Hello, bytes] | None:
        """Return the `Hello` and the bytes after it, or None if it is incomplete. Raises WireError."""
        self._buffer += data
        if not MAGIC.startswith(prefix := bytes(self._buffer[: len(MAGIC)])):
            raise _wrong_protocol_error(prefix)
        if len(self._buffer) < _HEADER_BYTES:
            return None
        (size,) = _LENGTH.unpack_from(self._buffer, len(MAGIC))
        if size > MAX_HELLO_BYTES:
            raise WireError("bad_hello", f"handshake too large: {size} bytes, expected at most {MAX_HELLO_BYTES}")
        end = _HEADER_BYTES + size
        if len(self._buffer) < end:
            return None
        try:
            hello = _decode(self._buffer[_HEADER_BYTES:end])
        except DECODE_ERRORS as error:
            raise WireError("bad_hello", f"cannot decode handshake: {error}") from None
        if isinstance(hello, HandshakeRejection):
            raise HandshakeRejectedError(hello)
        return hello, bytes(self._buffer[end:])


def validate_hello(remote: Hello, local: Hello, expected_peer: PeerId | None, certificate: Certificate | None) -> None:
    """Raise WireError unless the remote side is a compatible peer of this cluster.

    Args:
        remote: The received handshake.
        local: This peer's handshake.
        expected_peer: The peer that was dialled, or None for inbound connections. The caller checks membership.
        certificate: The remote certificate, or None without TLS.
    """
    if remote.cluster != local.cluster:
        raise WireError("wrong_cluster", f"remote peer is in cluster {remote.cluster!r}, expected {local.cluster!r}")
    if remote.version != local.version:
        raise WireError("wrong_version", f"remote peer has protocol version {remote.version}, expected {local.version}")
    if remote.peer == local.peer:
        raise WireError("own_id", f"remote peer uses this peer's ID {remote.peer!r}; check the peer addresses")
    if expected_peer not in (None, remote.peer):
        raise WireError("unknown_peer", f"remote peer identifies as {remote.peer!r}, expected {expected_peer!r}")
    if certificate is not None and certificate.name != remote.peer:
        message = f"remote peer claims ID {remote.peer!r} but has a certificate for {certificate.name!r}"
        raise WireError("wrong_certificate", message)


def _wrong_protocol_error(prefix: bytes) -> WireError:
    if prefix.startswith(_HTTP_METHODS):
        return WireError("http", "received an HTTP request on the Raft port; use the peer's `http` address")
    if prefix.startswith(_TLS_HANDSHAKE):
        return WireError("tls", "received a TLS handshake, but TLS is not configured on this peer")
    return WireError("garbage", f"expected a Quorate handshake, got {prefix!r}")
