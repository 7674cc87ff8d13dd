"""The outbound connection to one peer, with automatic reconnection.

Invariants:
- At most one connection is open at a time, so frames stay in order.
- `send` never blocks, and the send queue is bounded.
- A connection is replaced if the peer does not confirm that it receives data. TCP's acknowledgements do not show that,
  because they may come from a proxy or a tunnel that has lost its own connection to the peer.
"""

import asyncio
import ipaddress
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from random import SystemRandom
from typing import cast

import structlog

from quorate.connections.tls_errors import explain_validity_error_async
from quorate.consensus.protocol.ports import PeerId
from quorate.node.config import Address
from quorate.node.transport.frames import RECEIPT, WireError, encode_frame
from quorate.node.transport.handshake import HandshakeReader, HandshakeRejectedError, encode_hello, validate_hello
from quorate.node.transport.settings import TransportCallbacks, TransportSettings

MIN_BACKOFF_S = 0.05
MAX_BACKOFF_S = 1.0
STABLE_AFTER_S = 1.0
"""A connection that lasts this long resets the reconnect backoff."""

_WRITE_CHUNK_BYTES = 1024 * 1024
_UNEXPECTED_DATA = "the remote peer sent unexpected data on a send-only connection"

log = structlog.get_logger(__name__)


class OutboundLink:
    """Keeps a connection to one peer open, trying its addresses in turn with jittered exponential backoff."""

    def __init__(
        self, settings: TransportSettings, callbacks: TransportCallbacks, peer: PeerId, addresses: Sequence[Address]
    ) -> None:
        self._settings = settings
        self._callbacks = callbacks
        self.peer = peer
        self._addresses = deque(addresses)
        self._closed = False
        self._retry_now = asyncio.Event()
        self._logged_error = ""
        self.connection: OutboundConnection | None = None
        """The connection, once it has completed its handshake."""
        self.remote_ip = addresses[0].host
        """The peer's last known IP address, or its host name until that has been resolved."""
        self.rejection_reason = ""
        """The reason that the peer gave if it rejected the last handshake."""

    def update_addresses(self, addresses: Sequence[Address]) -> None:
        """Replace the addresses for future connections. An open connection is kept."""
        if addresses and set(addresses) != set(self._addresses):
            self._addresses = deque(addresses)
            self.skip_backoff()

    def close(self) -> None:
        """Close the link permanently. `run` reports the disconnect, if any, and returns."""
        self._closed = True
        self.skip_backoff()
        if self.connection is not None:
            self.connection.abort()

    def skip_backoff(self) -> None:
        """Reconnect immediately, for example because the peer has just connected to this one."""
        self._retry_now.set()

    async def run(self, previous: asyncio.Task[None] | None) -> None:
        """Connect and reconnect until the link is closed or the task is cancelled.

        `previous` runs an earlier link to the same peer. It must end first, so that the callbacks see its disconnect.
        """
        if previous is not None:
            await asyncio.wait([previous])
        loop = asyncio.get_running_loop()
        backoff_s = MIN_BACKOFF_S
        while not self._closed:
            self._retry_now.clear()
            started = loop.time()
            address = self._addresses[0]
            try:
                await self._run_connection(address)
            except (OSError, WireError) as error:  # Includes TimeoutError.
                self._addresses.rotate(-1)
                await self._report(error, address)
            except Exception:  # Otherwise the link would stay down, without any message, until the peer restarts.
                log.exception("transport.internal_error", peer=self.peer)
            if loop.time() - started > STABLE_AFTER_S + self._settings.connect_timeout_s:
                backoff_s = MIN_BACKOFF_S
            with suppress(TimeoutError):
                async with asyncio.timeout(backoff_s * SystemRandom().uniform(0.5, 1.5)):
                    await self._retry_now.wait()
            backoff_s = MIN_BACKOFF_S if self._retry_now.is_set() else min(2 * backoff_s, MAX_BACKOFF_S)

    async def stop(self, timeout_s: float) -> None:
        """Drain queued frames for up to `timeout_s`, then close. Cancel `run` first."""
        connection = self.connection
        self.connection = None
        if connection is not None:
            await connection.drain_and_close(timeout_s)

    async def _run_connection(self, address: Address) -> None:
        connection = OutboundConnection(self._settings, self._callbacks, self.peer)
        loop = asyncio.get_running_loop()
        context = None if self._settings.tls is None else self._settings.tls.raft_client()
        async with asyncio.timeout(self._settings.connect_timeout_s):
            await loop.create_connection(lambda: connection, address.host, address.port, ssl=context)
        try:
            await connection.handshake_done
            if self._closed:
                connection.abort()
                return
            self.connection = connection
            self.remote_ip = connection.remote_ip
            self.rejection_reason = self._logged_error = ""
            log.info("transport.connected", peer=self.peer)
            self._callbacks.on_connected(self.peer)
        except BaseException:
            self.connection = None
            connection.abort()
            raise
        await connection.lost.wait()  # After a cancellation, `stop` drains the connection.
        self.connection = None
        log.info("transport.disconnected", peer=self.peer, reason=connection.close_reason)
        self._callbacks.on_disconnected(self.peer)

    async def _report(self, error: Exception, address: Address) -> None:
        """Record a connection error, and log it unless it repeats the previous one."""
        self.rejection_reason = str(error) if isinstance(error, HandshakeRejectedError) else ""
        explanation = await explain_validity_error_async(error, (address.host, address.port))
        if (reason := explanation or f"{type(error).__name__}: {error}") != self._logged_error:
            self._logged_error = reason
            log.warning("transport.unreachable", peer=self.peer, address=str(address), reason=reason)


class OutboundConnection(asyncio.Protocol):
    """A single outbound connection. `handshake_done` resolves after the handshake, and `lost` is set on close."""

    _transport: asyncio.Transport

    def __init__(self, settings: TransportSettings, callbacks: TransportCallbacks, peer: PeerId) -> None:
        self._settings = settings
        self._callbacks = callbacks
        self._peer = peer
        self._loop = asyncio.get_running_loop()
        self._reader = HandshakeReader()
        self._timer: asyncio.TimerHandle | None = None
        """The deadline of the handshake, or the next check for progress while writing is paused."""
        self._receipt_deadline: asyncio.TimerHandle | None = None
        """Set if a frame has been sent since the last receipt."""
        self._backlog = bytearray()
        """What was sent while writing was paused. asyncio becomes slow when its own buffer is large."""
        self._paused = False
        self._compress_above_bytes = settings.compress_above_bytes
        self.handshake_done: asyncio.Future[None] = self._loop.create_future()
        self.lost = asyncio.Event()
        self.close_reason = self.remote_ip = ""

    # --- Sending ---

    def send(self, frame: bytes) -> bool:
        """Queue a frame. Return False if the queue is full. Raises ValueError above MAX_FRAME_BYTES.

        The frame is written at once if possible, so that the remote peer can work while this one finishes its step.
        """
        if len(self._backlog) + self._transport.get_write_buffer_size() + len(frame) > self._settings.buffer_bytes:
            return False
        data = encode_frame(frame, self._compress_above_bytes)
        if self._paused:
            self._backlog += data
        elif not self._transport.is_closing():
            self._transport.write(data)
        if self._receipt_deadline is None:
            timeout_s = self._settings.receipt_timeout_s
            reason = f"the remote peer confirmed no data for {timeout_s:g} s"
            self._receipt_deadline = self._loop.call_later(timeout_s, self.abort, reason)
        return True

    def pause_writing(self) -> None:
        self._paused = True
        self._watch_progress(-1)

    def resume_writing(self) -> None:
        self._paused = False
        self._cancel_timer()
        while self._backlog and not self._paused and not self._transport.is_closing():
            chunk = bytes(self._backlog[:_WRITE_CHUNK_BYTES])
            del self._backlog[:_WRITE_CHUNK_BYTES]
            self._transport.write(chunk)

    def _watch_progress(self, previous_bytes: int) -> None:
        """Abort the connection if writing is paused and asyncio's buffer has not shrunk for `ack_timeout_s`."""
        if (buffered_bytes := self._transport.get_write_buffer_size()) == previous_bytes:
            self.abort(f"remote peer read no data for {self._settings.ack_timeout_s:g} s")
        else:
            self._timer = self._loop.call_later(self._settings.ack_timeout_s, self._watch_progress, buffered_bytes)

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _cancel_receipt_deadline(self) -> None:
        if self._receipt_deadline is not None:
            self._receipt_deadline.cancel()
            self._receipt_deadline = None

    # --- Connection lifecycle ---

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)  # uvloop transports do not subclass it.
        self._transport.set_write_buffer_limits(high=_WRITE_CHUNK_BYTES)
        self._settings.configure_socket(transport.get_extra_info("socket"))
        if (peername := transport.get_extra_info("peername")) is None:  # It was reset before this callback ran.
            self.abort("connection reset immediately after connecting")
            return
        self.remote_ip = str(peername[0])
        if ipaddress.ip_address(self.remote_ip.partition("%")[0]).is_loopback:
            self._compress_above_bytes = self._settings.buffer_bytes
        timeout_s = self._settings.handshake_timeout_s
        self._timer = self._loop.call_later(timeout_s, self.abort, f"the peer sent no handshake within {timeout_s:g} s")
        self._transport.write(encode_hello(self._callbacks.hello()))

    def data_received(self, data: bytes) -> None:
        try:
            if not self.handshake_done.done():
                self._read_handshake(data)
            elif data.strip(RECEIPT):
                raise WireError("rejected", _UNEXPECTED_DATA)
            else:
                self._cancel_receipt_deadline()
        except WireError as error:
            self.abort(error)

    def _read_handshake(self, data: bytes) -> None:
        certificate = self._settings.certificate_of(self._transport)
        try:
            read = self._reader.feed(data)
        except HandshakeRejectedError as error:
            if certificate is None or certificate.name == self._peer:
                self._callbacks.on_rejected(self._peer, error.rejection, certificate)
            raise
        if read is not None:
            remote, rest = read
            validate_hello(remote, self._callbacks.hello(), self._peer, certificate)
            if (rejection := self._callbacks.on_hello(remote, certificate)) is not None or rest:
                raise WireError("rejected", rejection or _UNEXPECTED_DATA)
            self._cancel_timer()
            self.handshake_done.set_result(None)

    def connection_lost(self, exc: Exception | None) -> None:
        closed = "the connection was closed by the remote peer"
        if not self.handshake_done.done():  # It may have rejected the certificate. Later, a close is a normal shutdown.
            closed += "; check its log and its clock"
        self._mark_closed(closed if exc is None else f"{type(exc).__name__}: {exc}")

    def abort(self, reason: str | WireError = "this peer aborted the connection") -> None:
        self._mark_closed(reason)
        self._transport.abort()

    async def drain_and_close(self, timeout_s: float) -> None:
        if not self._transport.is_closing():
            self._transport.write(bytes(self._backlog))
            self._transport.close()
        try:
            await asyncio.wait_for(self.lost.wait(), timeout_s)
        except TimeoutError:
            self.abort()

    def _mark_closed(self, reason: str | WireError) -> None:
        self.close_reason = self.close_reason or str(reason)
        self._cancel_timer()
        self._cancel_receipt_deadline()
        if not self.handshake_done.done():
            self.handshake_done.set_exception(WireError("unreachable", reason) if isinstance(reason, str) else reason)
            self.handshake_done.exception()  # Mark the exception as retrieved in case no task awaits it.
        self.lost.set()
