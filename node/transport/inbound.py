"""An inbound peer connection, which reads a handshake and then frames.

Invariant: no frame is delivered after `close()`, even if the socket has buffered data.
"""

import asyncio
from typing import Protocol, cast

from quorate.consensus.protocol.messages import Hello
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.protocol.revocations import Certificate
from quorate.node.transport.frames import FrameReader, WireError
from quorate.node.transport.handshake import HandshakeReader


class ConnectionOwner(Protocol):
    """The listener methods that an inbound connection calls."""

    def admit(self, connection: "InboundConnection", hello: Hello, certificate: Certificate | None) -> bytes:
        """Accept a handshake and return the encoded reply, or raise WireError."""

    def certificate_of(self, transport: asyncio.BaseTransport) -> Certificate | None:
        """Return the remote peer's certificate, or None without TLS. Raises WireError for other certificates."""

    def deliver(self, peer: PeerId, frames: list[bytes]) -> None: ...

    def reject(self, connection: "InboundConnection", code: str, detail: str) -> None: ...

    def on_closed(self, connection: "InboundConnection") -> None: ...


class InboundConnection(asyncio.Protocol):
    def __init__(self, listener: ConnectionOwner, address: str) -> None:
        self._listener = listener
        self._transport: asyncio.Transport | None = None
        self._handshake = HandshakeReader()
        self._frames = FrameReader()
        self._closed = False
        self._certificate: Certificate | None = None
        self.address = address
        self.hello: Hello | None = None
        """The remote handshake, once it has been accepted."""
        self.setup_task: asyncio.Task[None] | None = None
        """The task that sets up the transport and TLS."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)  # uvloop transports do not subclass it.
        if self._closed:
            self._transport.abort()
            return
        try:
            self._certificate = self._listener.certificate_of(transport)
        except WireError as error:
            self._listener.reject(self, error.code, str(error))

    def data_received(self, data: bytes) -> None:
        if self._closed:
            return
        try:
            if self.hello is None:
                self._read_handshake(data)
            else:
                self._deliver(self.hello.peer, data)
        except WireError as error:
            self._listener.reject(self, error.code, str(error))

    def connection_lost(self, _exc: Exception | None) -> None:
        self._closed = True
        self._listener.on_closed(self)

    def send_and_close(self, data: bytes) -> None:
        self._closed = True
        if self._transport is not None:
            self._transport.write(data)
            self._transport.close()
            self._transport = None

    def close(self) -> None:
        """Abort the connection without sending anything."""
        self._closed = True
        if self._transport is not None:
            self._transport.abort()
        elif self.setup_task is not None:
            self.setup_task.cancel()

    def _read_handshake(self, data: bytes) -> None:
        read = self._handshake.feed(data)
        if read is None:
            return
        hello, rest = read
        response = self._listener.admit(self, hello, self._certificate)
        self.hello = hello
        assert self._transport is not None
        self._transport.write(response)
        if rest:
            self._deliver(hello.peer, rest)

    def _deliver(self, peer: PeerId, data: bytes) -> None:
        frames = self._frames.feed(data)
        if frames:
            self._listener.deliver(peer, frames)
