"""The client's end of one channel. The `websockets` library does the handshake and the framing, without any I/O.

Invariant: after any exception other than the timeout of `receive_pushed`, the channel must be closed, because a part of
a message may have been lost.
"""

import logging
from collections.abc import Callable, Mapping

import msgspec
from websockets.client import ClientProtocol
from websockets.exceptions import WebSocketException
from websockets.frames import Frame, Opcode
from websockets.protocol import State
from websockets.uri import parse_uri

from quorate.api.channel import OPEN, ChannelResponse, ChannelResult
from quorate.client.transport.backend import ByteStream
from quorate.connections.unix import find_socket_path

MAX_MESSAGE_BYTES = 32 * 1024 * 1024
"""Upper bound on a peer's message, far above the size of the response to the largest request."""

_SILENT = logging.Logger("quorate.channel", logging.CRITICAL + 1)
"""The library's debug log would show tokens and arguments, so it gets a logger that no configuration can reach."""
_decode = msgspec.json.Decoder(ChannelResponse | ChannelResult).decode


class Channel:
    """A WebSocket to one peer, which one caller uses at a time. Its methods raise `OSError` if it is broken.

    Attributes:
        watched: The tasks whose results the peer has promised to push.
        expires_at: The time from which the channel must carry no further request.
        has_responded: Whether a response has arrived.
        is_silent: Whether a caller has waited in vain for a pushed result, and no message has arrived since.
    """

    def __init__(
        self, stream: ByteStream, endpoint: str, expires_at: float, on_result: Callable[[str, bytes], None]
    ) -> None:
        self.watched: set[str] = set()
        self.expires_at = expires_at
        self.has_responded = False
        self.is_silent = False
        self._has_pong = False
        self._stream = stream
        self._on_result = on_result
        # The scheme `http` becomes `ws`, and `https` becomes `wss`.
        base_url = "ws://localhost" if find_socket_path(endpoint) else f"ws{endpoint.removeprefix('http')}"
        self._url = base_url + OPEN.path
        self._fragments: list[bytes] = []
        """The payloads of the frames of a message that has not arrived completely."""
        self._response: ChannelResponse | None = None
        """The response that has arrived, until `request` takes it."""

    async def upgrade(self, headers: Mapping[str, str]) -> None:
        """Perform the handshake and check that frames get through. Raise `OSError` unless both succeed."""
        try:
            protocol = self._protocol = ClientProtocol(parse_uri(self._url), max_size=MAX_MESSAGE_BYTES, logger=_SILENT)
            request = protocol.connect()
            request.headers.update(headers)
            protocol.send_request(request)
        except WebSocketException as error:
            raise ConnectionError("the endpoint or the token is not valid for a WebSocket") from error
        while protocol.state is State.CONNECTING:
            await self._exchange()
        # A proxy can accept the upgrade and then stall. A request would then have an unknown outcome.
        protocol.send_ping(b"")
        while not self._has_pong:
            await self._exchange()

    async def request(self, message: bytes) -> ChannelResponse:
        """Send an encoded request and return its response."""
        self._protocol.send_text(message)
        while (response := self._take_response()) is None:
            await self._exchange()
        return response

    async def receive_pushed(self, task: str) -> None:
        """Read messages until the peer has pushed the result of a task, or has said that it will not push one."""
        while task in self.watched:
            await self._exchange()

    def poll(self) -> None:
        """Process what has already arrived, which shows whether the connection is still open."""
        while data := self._stream.poll():
            self._feed(data)
        if self._protocol.state is not State.OPEN or self._response is not None:
            raise ConnectionResetError("the peer closed the channel, or sent a response without a request")

    def close(self) -> None:
        self._stream.close()

    def _take_response(self) -> ChannelResponse | None:
        response = self._response
        self._response = None
        return response

    async def _exchange(self) -> None:
        """Send the pending frames, wait until some bytes arrive, and process them."""
        outgoing = b"".join(self._protocol.data_to_send())
        self._feed(await self._stream.exchange(outgoing))

    def _feed(self, data: bytes) -> None:
        """Parse received bytes, and handle each complete message. Raise `OSError` if the channel has ended."""
        protocol = self._protocol
        protocol.receive_data(data)
        for frame in protocol.events_received():
            if not isinstance(frame, Frame):  # The first event is the HTTP response of the handshake.
                continue
            if frame.opcode is Opcode.PONG:
                self._has_pong = True
            elif frame.opcode in (Opcode.TEXT, Opcode.BINARY, Opcode.CONT):
                self._fragments.append(bytes(frame.data))
                if frame.fin:
                    message = b"".join(self._fragments)
                    self._fragments = []
                    self._on_message(message)
        if protocol.handshake_exc is not None:
            raise ConnectionError(f"the upgrade was refused: {protocol.handshake_exc}")
        # The states after `OPEN` are `CLOSING` and `CLOSED`. A peer that stops sends its last response together with
        # the close frame, so there is no error while `request` still has a response to take.
        if protocol.state > State.OPEN and self._response is None:
            raise ConnectionResetError("the peer closed the channel")

    def _on_message(self, data: bytes) -> None:
        """Handle the response to the current request, or a pushed result."""
        try:
            message = _decode(data)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise ConnectionError(f"invalid message on the channel: {error!s:.200}") from None
        self.is_silent = False
        if isinstance(message, ChannelResponse):
            self._response = message
            self.has_responded = True
            if message.watching:  # The peer promises to push the result of this task.
                self.watched.add(message.watching)
        elif message.id in self.watched:
            self.watched.remove(message.id)
            if message.task:  # A peer can also end a watch without a result.
                self._on_result(message.id, bytes(message.task))
