"""The connection between a temporary peer and a permanent one, which is a WebSocket on the HTTP port.

A temporary peer has neither a certificate nor an address, and a lone peer has no Raft port. The temporary peer
therefore dials the HTTP port with its join token. Each side sends the usual handshake as its first message, and the
later messages form a stream of the usual frames.

Invariants:
- One connection carries both directions. Frames arrive once and in order, or the connection ends.
- `send` never blocks, and the send queue is bounded.
- A connection whose remote side has stopped responding ends within about `1.5 * HEARTBEAT_S`.
"""

import asyncio
import socket
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial

from aiohttp import ClientWebSocketResponse, WSMsgType, web

from quorate.consensus.protocol.messages import Hello
from quorate.consensus.protocol.ports import PeerId
from quorate.node.config import Address
from quorate.node.transport.frames import FrameReader, WireError, encode_frame
from quorate.node.transport.handshake import HandshakeReader, HandshakeRejection, encode_hello
from quorate.node.transport.settings import TransportCallbacks, TransportSettings

HEARTBEAT_S = 10.0
MAX_MESSAGE_BYTES = 256 * 1024


class WebSocketLink:
    """One open WebSocket. Its owner closes the socket after `run` has returned."""

    def __init__(self, websocket: web.WebSocketResponse | ClientWebSocketResponse, settings: TransportSettings) -> None:
        self._websocket = websocket
        self._settings = settings
        self._backlog = bytearray()
        self._has_backlog = asyncio.Event()
        self._closed = asyncio.Event()
        self._compress_above_bytes = settings.buffer_bytes
        sock = websocket.get_extra_info("socket")
        if sock is not None and sock.family != socket.AF_UNIX:
            with suppress(OSError):  # The connection has already ended, which the first read reports.
                settings.configure_socket(sock)
                if not Address(*sock.getpeername()[:2]).is_loopback:
                    self._compress_above_bytes = settings.compress_above_bytes

    async def write_hello(self, hello: Hello | HandshakeRejection) -> None:
        await self._websocket.send_bytes(encode_hello(hello))

    async def read_hello(self, timeout_s: float) -> Hello:
        """Return the remote handshake. Raises WireError, or TimeoutError."""
        async with asyncio.timeout(timeout_s):
            message = await self._websocket.receive()
        read = HandshakeReader().feed(message.data) if message.type is WSMsgType.BINARY else None
        if read is None:
            raise WireError("bad_hello", "the connection ended without a handshake")
        return read[0]

    def send(self, frame: bytes) -> bool:
        """Queue a frame. Return False if the queue is full. Raises ValueError above MAX_FRAME_BYTES."""
        if len(self._backlog) + len(frame) > self._settings.buffer_bytes:
            return False
        self._backlog += encode_frame(frame, self._compress_above_bytes)
        self._has_backlog.set()
        return True

    def close(self) -> None:
        """Make `run` return. No further frame is delivered."""
        self._closed.set()

    async def run(self, on_frames: Callable[[Sequence[bytes]], None]) -> None:
        """Exchange frames until the connection ends. Raises WireError if the remote side sends an invalid one."""
        tasks = list(map(asyncio.ensure_future, (self._read(on_frames), self._write(), self._closed.wait())))
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
        for task in done:
            with suppress(OSError):
                task.result()

    async def _read(self, on_frames: Callable[[Sequence[bytes]], None]) -> None:
        reader = FrameReader()
        while (message := await self._websocket.receive()).type is WSMsgType.BINARY and not self._closed.is_set():
            if frames := reader.feed(message.data):
                on_frames(frames)

    async def _write(self) -> None:
        while await self._has_backlog.wait():
            data = bytes(self._backlog[:MAX_MESSAGE_BYTES])
            del self._backlog[:MAX_MESSAGE_BYTES]
            if not self._backlog:
                self._has_backlog.clear()
            await self._websocket.send_bytes(data)


class WebSocketLinks:
    """The established links of a peer, on either side. Each remote peer has at most one."""

    def __init__(self, settings: TransportSettings, callbacks: TransportCallbacks) -> None:
        self.settings = settings
        self.callbacks = callbacks
        self.established: dict[PeerId, WebSocketLink] = {}

    def send(self, to: PeerId, frame: bytes) -> bool:
        link = self.established.get(to)
        return link is not None and link.send(frame)

    async def run(self, peer: PeerId, link: WebSocketLink) -> None:
        """Use a link whose handshake was accepted, until it ends. The peer must have no other. Raises WireError."""
        self.established[peer] = link
        try:
            self.callbacks.on_connected(peer)
            await link.run(partial(self.callbacks.on_frames, peer))
        finally:
            if self.established.get(peer) is link:
                self.disconnect(peer)

    def disconnect(self, peer: PeerId) -> None:
        if (link := self.established.pop(peer, None)) is not None:
            link.close()
            self.callbacks.on_disconnected(peer)

    def keep_only(self, peers: Collection[PeerId]) -> None:
        """Close the links to all other peers. The callbacks learn of that later."""
        for peer, link in self.established.items():
            if peer not in peers:
                link.close()
