"""The outbound connection to one peer, with automatic reconnection.

Invariants:
- At most one connection is open at a time, so frames stay in order.
- `send` never blocks, and the send queue is bounded.
"""

import asyncio
import ipaddress
from collections.abc import Callable, Sequence
from typing import cast

import structlog

from quorate.connections.tls_errors import explain_validity_error_async
from quorate.consensus.protocol.messages import Hello
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.protocol.revocations import Certificate
from quorate.node.transport import handshake
from quorate.node.transport.frames import WireError, append_frame
from quorate.node.transport.handshake import HandshakeReader
from quorate.node.transport.settings import Address, PeerTls, TransportCallbacks, TransportSettings
from quorate.node.transport.sockets import configure_keepalive

MIN_BACKOFF_S = 0.05
MAX_BACKOFF_S = 1.0
STABLE_AFTER_S = 1.0
"""A connection that lasts this long resets the reconnect backoff."""

_WRITE_CHUNK_BYTES = 1024 * 1024

log = structlog.get_logger(__name__)


class OutboundLink:
    """Keeps a connection to one peer open, trying its addresses in turn with jittered exponential backoff."""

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
        """The peer's last known IP address, or "" if it is unknown."""
        self.rejection_reason = ""
        """The reason that the peer gave if it rejected the last handshake."""

    @property
    def _address(self) -> Address:
        return self._addresses[0]

    def update_addresses(self, addresses: Sequence[Address]) -> None:
        """Replace the addresses for future connections. An open connection is kept."""
        if set(addresses) != set(self._addresses):
            self._addresses = tuple(addresses)
            self.skip_backoff()

    def close(self) -> None:
        """Close the link permanently. `run` reports the disconnect, if any, and returns."""
        self._closed = True
        self.skip_backoff()
        if self._connection is not None:
            self._connection.abort()

    @property
    def is_up(self) -> bool:
        return self._connection is not None

    def send(self, frame: bytes) -> bool:
        """Queue a frame. Return False if the link is down or full. Raises ValueError above MAX_FRAME_BYTES."""
        return self._connection is not None and self._connection.send(frame)

    def skip_backoff(self) -> None:
        """Reconnect immediately, for example because the peer has just connected to this one."""
        self._retry_now.set()

    async def run(self) -> None:
        """Connect and reconnect until the link is closed or the task is cancelled."""
        backoff_s = MIN_BACKOFF_S
        while not self._closed:
            self._retry_now.clear()
            started = self._loop.time()
            try:
                await self._run_connection()
            except (OSError, TimeoutError, WireError) as error:
                self.rejection_reason = (
                    str(error) if isinstance(error, WireError) and error.code == "rejected_by_peer" else ""
                )
                explanation = await explain_validity_error_async(error, self._address)
                self._log_error(explanation or f"{type(error).__name__}: {error}")
                self._addresses = (*self._addresses[1:], self._addresses[0])
            except Exception:  # Otherwise the link would stay down, without any message, until the peer restarts.
                log.exception("transport.internal_error", peer=self.peer)
            if self._loop.time() - started > STABLE_AFTER_S + self._settings.connect_timeout_s:
                backoff_s = MIN_BACKOFF_S
            backoff_s = await self._back_off(backoff_s)

    async def stop(self, timeout_s: float) -> None:
        """Drain queued frames for up to `timeout_s`, then close. Cancel `run` first."""
        connection, self._connection = self._connection, None
        if connection is not None:
            await connection.drain_and_close(timeout_s)

    async def _back_off(self, backoff_s: float) -> float:
        """Wait for `backoff_s` with jitter and return the next backoff."""
        try:
            async with asyncio.timeout(backoff_s * (0.5 + self._random())):
                await self._retry_now.wait()
        except TimeoutError:
            return min(2 * backoff_s, MAX_BACKOFF_S)
        return MIN_BACKOFF_S

    async def _run_connection(self) -> None:
        connection = OutboundConnection(self._settings, self._callbacks, self.peer, self._address, self._tls)
        try:
            await self._dial(connection)
            await connection.handshake_done
            if self._closed:
                connection.abort()
                return
            self.remote_ip, self.rejection_reason = connection.remote_ip, ""
            self._connection = connection
            self._logged_error = ""
            log.info("transport.connected", peer=self.peer)
            self._callbacks.on_connected(self.peer)
            await connection.lost.wait()
        except asyncio.CancelledError:
            if self._connection is None:
                connection.abort()
            raise
        except BaseException:
            connection.abort()
            raise
        self._connection = None
        log.info("transport.disconnected", peer=self.peer, reason=connection.close_reason)
        self._callbacks.on_disconnected(self.peer)

    async def _dial(self, connection: "OutboundConnection") -> None:
        host, port = self._address
        context = self._tls.client() if self._tls is not None else None
        async with asyncio.timeout(self._settings.connect_timeout_s):
            await self._loop.create_connection(
                lambda: connection, host, port, ssl=context, server_hostname=host if context is not None else None
            )

    def _log_error(self, message: str) -> None:
        """Log a connection error unless it repeats the previous one."""
        if message != self._logged_error:
            self._logged_error = message
            host, port = self._address
            log.warning("transport.unreachable", peer=self.peer, address=f"{host}:{port}", reason=message)


class OutboundConnection(asyncio.Protocol):
    """A single outbound connection. `handshake_done` resolves after the handshake, and `lost` is set on close."""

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

    # --- Sending ---

    def send(self, frame: bytes) -> bool:
        """Queue a frame. Return False if the queue is full.

        The frame is written at once if possible, so that the remote peer can work while this one finishes its step.
        """
        if self.queued_bytes() + len(frame) > self._settings.buffer_bytes:
            return False
        self._chunks_bytes += append_frame(self._chunks, frame, self._compress_above_bytes)
        self._flush()
        return True

    def queued_bytes(self) -> int:
        return self._chunks_bytes + (0 if self._transport is None else self._transport.get_write_buffer_size())

    def _flush(self) -> None:
        """Pass queued frames to asyncio in chunks until it signals backpressure.

        The remaining frames stay queued here, because asyncio becomes slow when its write buffer is large.
        """
        if self._transport is None or self._transport.is_closing():
            return
        index, count = 0, len(self._chunks)
        while index < count and not self._paused:
            batch: list[bytes] = []
            batch_bytes = 0
            while index < count and batch_bytes < _WRITE_CHUNK_BYTES:
                batch.append(self._chunks[index])
                batch_bytes += len(self._chunks[index])
                index += 1
            self._written_bytes += batch_bytes
            self._chunks_bytes -= batch_bytes
            self._transport.write(b"".join(batch))
        del self._chunks[:index]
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

    def _watch_progress(self, previously_sent: int) -> None:
        """Abort the connection if writing is paused and no bytes were sent for `ack_timeout_s`."""
        if self._transport is None:
            return
        sent = self._written_bytes - self._transport.get_write_buffer_size()
        if sent == previously_sent:
            self._fail(f"remote peer read no data for {self._settings.ack_timeout_s:g} s")
            return
        self._stall_timer = self._loop.call_later(self._settings.ack_timeout_s, self._watch_progress, sent)

    # --- Connection lifecycle ---

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)  # uvloop transports do not subclass it.
        self._transport.set_write_buffer_limits(high=_WRITE_CHUNK_BYTES)
        configure_keepalive(transport.get_extra_info("socket"), self._settings.ack_timeout_s)
        peername = transport.get_extra_info("peername")
        if peername is None:  # The connection was reset before this callback ran.
            self._fail("connection reset immediately after connecting")
            return
        self.remote_ip = str(peername[0])
        if ipaddress.ip_address(self.remote_ip.partition("%")[0]).is_loopback:
            self._compress_above_bytes = self._settings.buffer_bytes
        timeout_s = self._settings.handshake_timeout_s
        self._deadline = self._loop.call_later(
            timeout_s, self._fail, f"the remote peer sent no handshake within {timeout_s:g} s"
        )
        self._transport.write(handshake.encode_hello(self._callbacks.hello()))

    def data_received(self, data: bytes) -> None:
        if self.handshake_done.done():
            self._fail("the remote peer sent unexpected data on a send-only connection")
            return
        try:
            read = self._read_handshake(data)
            if read is None:
                return
            remote, rest = read
            certificate = self._certificate()
            handshake.validate_hello(
                remote, self._callbacks.hello(), self._peer, certificate.name if certificate else None
            )
            rejection = self._callbacks.on_hello(remote, certificate)
            if rejection is not None or rest:
                raise WireError(
                    "rejected", rejection or "the remote peer sent unexpected data on a send-only connection"
                )
        except WireError as error:
            self._fail(str(error), error.code)
            return
        if self._deadline is not None:
            self._deadline.cancel()
        self.handshake_done.set_result(None)

    def _read_handshake(self, data: bytes) -> tuple[Hello, bytes] | None:
        try:
            return self._reader.feed(data)
        except handshake.HandshakeRejectedError as error:
            certificate = self._certificate()
            if certificate is None or certificate.name == self._peer:
                self._callbacks.on_rejected(self._peer, error.rejection, certificate)
            raise

    def connection_lost(self, exc: Exception | None) -> None:
        self._mark_closed(
            f"{type(exc).__name__}: {exc}"
            if exc is not None
            else "the connection was closed by the remote peer; check its log and its clock"
        )

    def abort(self) -> None:
        self._mark_closed("this peer aborted the connection")
        if self._transport is not None:
            self._transport.abort()

    async def drain_and_close(self, timeout_s: float) -> None:
        if self._transport is None or self.lost.is_set():
            return
        self._closing = True
        self._flush()
        try:
            async with asyncio.timeout(timeout_s):
                await self.lost.wait()
        except TimeoutError:
            self.abort()

    def _certificate(self) -> Certificate | None:
        if self._tls is None or self._transport is None:
            return None
        certificate = self._tls.verify(self._transport.get_extra_info("ssl_object"))
        if certificate is None:
            raise WireError("wrong_certificate", "the remote certificate does not belong to a peer of this cluster")
        return certificate

    def _fail(self, reason: str, code: str = "unreachable") -> None:
        self.close_reason = self.close_reason or reason
        if self._transport is not None:
            self._transport.abort()
        self._mark_closed(reason, code)

    def _mark_closed(self, reason: str, code: str = "unreachable") -> None:
        self.close_reason = self.close_reason or reason
        for timer in (self._deadline, self._stall_timer):
            if timer is not None:
                timer.cancel()
        if not self.handshake_done.done():
            self.handshake_done.set_exception(WireError(code, self.close_reason))
            self.handshake_done.exception()  # Mark the exception as retrieved in case no task awaits it.
        self.lost.set()


def _ip_literal(host: str) -> str:
    """Return `host` if it is an IP address, or "" if it is a name."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return ""
    return host
