"""The connection that carries what this peer sends to one other peer, dialled again whenever it drops.

Law: at most one connection at a time, so that frames never overtake each other; `send` never waits, and what waits to
be sent is bounded.
"""

import asyncio
import ipaddress
from collections.abc import Callable, Sequence
from typing import cast

import structlog

from quorate.consensus.protocol.ports import PeerId
from quorate.node.transport import handshake
from quorate.node.transport.frames import WireError, append_frame
from quorate.node.transport.handshake import HandshakeReader
from quorate.node.transport.settings import Address, PeerTls, TransportCallbacks, TransportSettings
from quorate.node.transport.sockets import configure_keepalive

MIN_BACKOFF_S = 0.05
MAX_BACKOFF_S = 1.0
STABLE_AFTER_S = 1.0
"""A connection that stood this long was a good one: the next pause is short again."""

_WRITE_CHUNK_BYTES = 1024 * 1024

log = structlog.get_logger(__name__)


class OutboundLink:
    """`addresses`: where it may be, tried in turn. `random()`: in [0, 1), for the jitter of pauses."""

    def __init__(
        self,
        settings: TransportSettings,
        callbacks: TransportCallbacks,
        peer: PeerId,
        addresses: Sequence[Address],
        tls: PeerTls | None,
        random: Callable[[], float],
    ) -> None:
        self._settings = settings
        self._callbacks = callbacks
        self._addresses = tuple(addresses)
        self._closed = False
        self._tls = tls
        self._random = random
        self._loop = asyncio.get_running_loop()
        self._connection: OutboundConnection | None = None
        self._retry_now = asyncio.Event()
        self._logged_error = ""
        self.peer = peer
        self.remote_ip = _ip_literal(self._address[0])
        """Where it was last found, "" so far unknown."""
        self.rejection_reason = ""
        """Why it would not talk to us when it was asked last, in its words."""
        self.sent_frames = 0
        self.sent_bytes = 0
        self.dropped_frames = 0

    @property
    def _address(self) -> Address:
        return self._addresses[0]

    def update_addresses(self, addresses: Sequence[Address]) -> None:
        """Where it may be now; a connection that stands stays."""
        if set(addresses) != set(self._addresses):
            self._addresses = tuple(addresses)
            self.skip_backoff()

    def close(self) -> None:
        """It is not to be talked to any more: `run` ends, and says so if a connection stood."""
        self._closed = True
        self.skip_backoff()
        if self._connection is not None:
            self._connection.abort()

    @property
    def is_up(self) -> bool:
        return self._connection is not None

    @property
    def queued_bytes(self) -> int:
        return 0 if self._connection is None else self._connection.queued_bytes()

    def send(self, frame: bytes) -> bool:
        """Queue a frame; False if there is no connection or its queue is full. Raises ValueError beyond
        MAX_FRAME_BYTES."""
        size_bytes = 0 if self._connection is None else self._connection.send(frame)
        if size_bytes == 0:
            self.dropped_frames += 1
            return False
        self.sent_frames += 1
        self.sent_bytes += size_bytes
        return True

    def skip_backoff(self) -> None:
        """The other peer was just heard: it is there, so there is no use in waiting."""
        self._retry_now.set()

    async def run(self) -> None:
        """Dial, hold, dial again, until cancelled or ended."""
        pause_s = MIN_BACKOFF_S
        while not self._closed:
            self._retry_now.clear()
            began = self._loop.time()
            try:
                await self._run_connection()
            except (OSError, TimeoutError, WireError) as error:
                self.rejection_reason = (
                    str(error) if isinstance(error, WireError) and error.code == "turned_away" else ""
                )
                self._log_error(f"{type(error).__name__}: {error}")
                self._addresses = (*self._addresses[1:], self._addresses[0])
            if self._loop.time() - began > STABLE_AFTER_S + self._settings.connect_timeout_s:
                pause_s = MIN_BACKOFF_S
            pause_s = await self._back_off(pause_s)

    async def stop(self, patience_s: float) -> None:
        """Send what waits, for at most `patience_s`, then close. `run` must have been cancelled."""
        wire, self._connection = self._connection, None
        if wire is not None:
            await wire.drain_and_close(patience_s)

    async def _back_off(self, pause_s: float) -> float:
        """Wait about `pause_s`; the next pause."""
        try:
            async with asyncio.timeout(pause_s * (0.5 + self._random())):
                await self._retry_now.wait()
        except TimeoutError:
            return min(2 * pause_s, MAX_BACKOFF_S)
        return MIN_BACKOFF_S

    async def _run_connection(self) -> None:
        wire = OutboundConnection(self._settings, self._callbacks, self.peer, self._address, self._tls)
        try:
            await self._dial(wire)
            await wire.handshake_done
            if self._closed:
                wire.abort()
                return
            self.remote_ip, self.rejection_reason = wire.remote_ip, ""
            self._connection = wire
            self._logged_error = ""
            log.info("transport.connected", peer=self.peer)
            self._callbacks.on_connected(self.peer)
            await wire.lost.wait()
        except asyncio.CancelledError:
            if self._connection is None:
                wire.abort()
            raise
        except BaseException:
            wire.abort()
            raise
        self._connection = None
        log.info("transport.disconnected", peer=self.peer, why=wire.close_reason)
        self._callbacks.on_disconnected(self.peer)

    async def _dial(self, wire: "OutboundConnection") -> None:
        host, port = self._address
        context = self._tls.client() if self._tls is not None else None
        async with asyncio.timeout(self._settings.connect_timeout_s):
            await self._loop.create_connection(
                lambda: wire, host, port, ssl=context, server_hostname=host if context is not None else None
            )

    def _log_error(self, trouble: str) -> None:
        """Log a trouble once, until it changes or a connection stood."""
        if trouble != self._logged_error:
            self._logged_error = trouble
            host, port = self._address
            log.warning("transport.unreachable", peer=self.peer, address=f"{host}:{port}", why=trouble)


class OutboundConnection(asyncio.Protocol):
    """One dialled connection. `greeted` ends when both have said hello, or with an error; `lost` is set when it is
    gone."""

    def __init__(
        self,
        settings: TransportSettings,
        callbacks: TransportCallbacks,
        peer: PeerId,
        address: Address,
        tls: PeerTls | None,
    ) -> None:
        self._settings = settings
        self._callbacks = callbacks
        self._peer = peer
        self._tls = tls
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._reader = HandshakeReader()
        self._deadline: asyncio.TimerHandle | None = None
        self._chunks: list[bytes] = []
        self._chunks_bytes = 0
        self._paused = False
        self._closing = False
        self._written_bytes = 0
        self._stall_timer: asyncio.TimerHandle | None = None
        self._compress_above_bytes = settings.compress_above_bytes
        self.handshake_done: asyncio.Future[None] = self._loop.create_future()
        self.lost = asyncio.Event()
        self.close_reason = ""
        self.remote_ip = address[0]

    # --- sending ------------------------------------------------------------------------------------------------------

    def send(self, frame: bytes) -> int:
        """The bytes it takes; 0: the queue is full. All frames of one turn of the loop leave in one write."""
        if self.queued_bytes() + len(frame) > self._settings.buffer_bytes:
            return 0
        if not self._chunks:
            self._loop.call_soon(self._flush)
        size_bytes = append_frame(self._chunks, frame, self._compress_above_bytes)
        self._chunks_bytes += size_bytes
        return size_bytes

    def queued_bytes(self) -> int:
        return self._chunks_bytes + (0 if self._transport is None else self._transport.get_write_buffer_size())

    def _flush(self) -> None:
        """Hand over what waits, a portion at a time, until the transport has enough: its own buffer is slow when it
        is long."""
        if self._transport is None or self._transport.is_closing():
            return
        at, count = 0, len(self._chunks)
        while at < count and not self._paused:
            portion: list[bytes] = []
            portion_bytes = 0
            while at < count and portion_bytes < _WRITE_CHUNK_BYTES:
                portion.append(self._chunks[at])
                portion_bytes += len(self._chunks[at])
                at += 1
            self._written_bytes += portion_bytes
            self._chunks_bytes -= portion_bytes
            self._transport.write(b"".join(portion))
        del self._chunks[:at]
        if self._closing and not self._chunks:
            self._transport.close()

    def pause_writing(self) -> None:
        self._paused = True
        self._watch_progress(-1)

    def resume_writing(self) -> None:
        self._paused = False
        if self._stall_timer is not None:
            self._stall_timer.cancel()
            self._stall_timer = None
        self._flush()

    def _watch_progress(self, taken_before: int) -> None:
        """While much waits, something must leave within `silent_s`; else the connection is dialled anew."""
        if self._transport is None:
            return
        taken = self._written_bytes - self._transport.get_write_buffer_size()
        if taken == taken_before:
            self._fail(f"it took nothing for {self._settings.ack_timeout_s:g} s")
            return
        self._stall_timer = self._loop.call_later(self._settings.ack_timeout_s, self._watch_progress, taken)

    # --- the life of the connection -----------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)  # uvloop's are not its subclasses
        self._transport.set_write_buffer_limits(high=_WRITE_CHUNK_BYTES)
        configure_keepalive(transport.get_extra_info("socket"), self._settings.ack_timeout_s)
        peername = transport.get_extra_info("peername")
        if peername is None:  # reset between connecting and this call: a peer killed in that moment
            self._fail("it was gone as soon as it was connected to")
            return
        self.remote_ip = str(peername[0])
        if ipaddress.ip_address(self.remote_ip.partition("%")[0]).is_loopback:
            self._compress_above_bytes = self._settings.buffer_bytes
        patience_s = self._settings.handshake_timeout_s
        self._deadline = self._loop.call_later(patience_s, self._fail, f"it said no hello within {patience_s:g} s")
        self._transport.write(handshake.encode_hello(self._callbacks.hello()))

    def data_received(self, data: bytes) -> None:
        if self.handshake_done.done():
            self._fail("it spoke where only this peer speaks")
            return
        try:
            read = self._reader.feed(data)
            if read is None:
                return
            theirs, rest = read
            handshake.validate_hello(theirs, self._callbacks.hello(), self._peer, self._certificate())
            refusal = self._callbacks.on_hello(theirs)
            if refusal is not None or rest:
                raise WireError("refused", refusal or "it spoke where only this peer speaks")
        except WireError as error:
            self._fail(str(error), error.code)
            return
        if self._deadline is not None:
            self._deadline.cancel()
        self.handshake_done.set_result(None)

    def connection_lost(self, exc: Exception | None) -> None:
        self._mark_closed(
            f"{type(exc).__name__}: {exc}" if exc is not None else "it closed the connection; its log may say why"
        )

    def abort(self) -> None:
        self._mark_closed("given up")
        if self._transport is not None:
            self._transport.abort()

    async def drain_and_close(self, patience_s: float) -> None:
        if self._transport is None or self.lost.is_set():
            return
        self._closing = True
        self._flush()
        try:
            async with asyncio.timeout(patience_s):
                await self.lost.wait()
        except TimeoutError:
            self.abort()

    def _certificate(self) -> PeerId | None:
        if self._tls is None or self._transport is None:
            return None
        shown = self._tls.verify(self._transport.get_extra_info("ssl_object"))
        if shown is None:
            raise WireError("wrong_certificate", "its certificate is not that of a peer of this cluster")
        return shown

    def _fail(self, why: str, code: str = "unreachable") -> None:
        self.close_reason = self.close_reason or why
        if self._transport is not None:
            self._transport.abort()
        self._mark_closed(why, code)

    def _mark_closed(self, why: str, code: str = "unreachable") -> None:
        self.close_reason = self.close_reason or why
        for timer in (self._deadline, self._stall_timer):
            if timer is not None:
                timer.cancel()
        if not self.handshake_done.done():
            self.handshake_done.set_exception(WireError(code, self.close_reason))
            self.handshake_done.exception()  # seen: nobody may be waiting any more
        self.lost.set()


def _ip_literal(host: str) -> str:
    """The host itself if it is an address, "" if it is a name still to be looked up."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return ""
    return host
