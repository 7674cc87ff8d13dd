"""A TCP proxy that can hold, reset, delay and throttle the traffic between two peers.

Invariants:
- Bytes arrive unchanged and in order, or the connection is reset.
- Rules combine: any hold blocks the link, and the slowest delay or bandwidth limit applies.
- Held data is delivered when the rule is removed. After `QUEUED_CHUNKS` chunks, the sender gets backpressure.
"""

import asyncio
import contextlib
import struct
from collections.abc import Iterator
from enum import StrEnum
from socket import SO_LINGER, SOL_SOCKET

import msgspec

CHUNK_BYTES = 64 * 1024
QUEUED_CHUNKS = 64
MAX_CONNECTIONS = 64
"""Maximum number of connections through one proxy. Two peers need only one, but dead connections may linger."""
ACCEPT_ITERATIONS = 5
"""Event-loop iterations after which an accepted connection has reached its handler."""
_RESET_ON_CLOSE = struct.pack("ii", 1, 0)


class LinkDirection(StrEnum):
    """A direction of traffic. FORWARD is from the peer that opened the connection."""

    FORWARD = "forward"
    REVERSE = "reverse"
    BOTH = "both"


class HoldTraffic(msgspec.Struct, frozen=True):
    """Block traffic silently, like packet loss."""

    direction: LinkDirection = LinkDirection.BOTH


class ResetConnections(msgspec.Struct, frozen=True):
    """Reset existing and new connections, like a firewall that rejects them."""


class AddLatency(msgspec.Struct, frozen=True):
    """Delay all traffic without reducing throughput."""

    seconds: float


class LimitBandwidth(msgspec.Struct, frozen=True):
    """Limit the throughput in each direction."""

    bytes_per_s: float


LinkRule = HoldTraffic | ResetConnections | AddLatency | LimitBandwidth
Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class LinkProxy:
    """Forwards connections from `port` to `target`, both on 127.0.0.1."""

    def __init__(self, target: int) -> None:
        self.target = target
        self.port = 0
        self._rules: list[LinkRule] = []
        self._changed = asyncio.Condition()
        self._writers: set[asyncio.StreamWriter] = set()
        self._serving: set[asyncio.Task[None]] = set()
        self._server: asyncio.Server | None = None

    async def open(self) -> None:
        """Start listening on a free port."""
        self._server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        self.port = self._server.sockets[0].getsockname()[1]

    async def close(self) -> None:
        if self._server is not None and self._server.is_serving():
            # An asyncio server leaks a connection that it has accepted but not set up when it closes, so it must stop
            # accepting first (https://github.com/python/cpython/issues/109564).
            asyncio.get_running_loop().remove_reader(self._server.sockets[0])
            for _ in range(ACCEPT_ITERATIONS):
                await asyncio.sleep(0)
            self._server.close()
        self.drop()
        serving = list(self._serving)
        for task in serving:
            task.cancel()
        await asyncio.gather(*serving, return_exceptions=True)

    async def add(self, rule: LinkRule) -> None:
        self._rules.append(rule)
        if isinstance(rule, ResetConnections):
            self.drop()
        await self._notify()

    async def remove(self, rule: LinkRule) -> None:
        self._rules.remove(rule)
        await self._notify()

    def drop(self) -> None:
        """Reset all current connections. New connections are not affected."""
        for writer in self._writers:
            self._abort(writer)

    # --- connections

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._serving.add(task)
        try:
            await self._serve((reader, writer))
        except (OSError, asyncio.CancelledError):
            pass  # The target is down or the run has ended. Either way, reset the connection.
        finally:
            self._serving.discard(task)
            self._abort(writer)

    async def _serve(self, downstream: Stream) -> None:
        with self._track(downstream[1]):
            if self._rules_of_type(ResetConnections) or len(self._writers) > 2 * MAX_CONNECTIONS:
                return
            await self._wait_until_open(LinkDirection.FORWARD)
            upstream = await asyncio.open_connection("127.0.0.1", self.target)
            with self._track(upstream[1]):
                forward = asyncio.ensure_future(self._forward(downstream[0], upstream[1], LinkDirection.FORWARD))
                reverse = asyncio.ensure_future(self._forward(upstream[0], downstream[1], LinkDirection.REVERSE))
                try:
                    await asyncio.wait([forward, reverse], return_when=asyncio.FIRST_COMPLETED)
                finally:
                    forward.cancel()
                    reverse.cancel()
                    await asyncio.gather(forward, reverse, return_exceptions=True)
                    self._abort(upstream[1])

    @contextlib.contextmanager
    def _track(self, writer: asyncio.StreamWriter) -> Iterator[None]:
        self._writers.add(writer)
        try:
            yield
        finally:
            self._writers.discard(writer)

    async def _forward(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, direction: LinkDirection
    ) -> None:
        """Forward data until one side closes. A queue decouples reads from writes, so latency costs no throughput."""
        queue: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(QUEUED_CHUNKS)
        reading = asyncio.ensure_future(self._read(reader, queue))
        try:
            await self._write(queue, writer, direction)
        finally:
            reading.cancel()
            await asyncio.gather(reading, return_exceptions=True)

    async def _read(self, reader: asyncio.StreamReader, queue: asyncio.Queue[tuple[float, bytes]]) -> None:
        now = asyncio.get_running_loop().time
        data = b"-"
        while data:
            try:
                data = await reader.read(CHUNK_BYTES)
            except OSError:
                data = b""  # Treat a reset as the end of the stream.
            delay_s = max((rule.seconds for rule in self._rules_of_type(AddLatency)), default=0.0)
            await queue.put((now() + delay_s, data))

    async def _write(
        self, queue: asyncio.Queue[tuple[float, bytes]], writer: asyncio.StreamWriter, direction: LinkDirection
    ) -> None:
        now = asyncio.get_running_loop().time
        while True:
            due, data = await queue.get()
            await asyncio.sleep(max(0.0, due - now()))
            if rates := [rule.bytes_per_s for rule in self._rules_of_type(LimitBandwidth)]:
                await asyncio.sleep(len(data) / min(rates))
            await self._wait_until_open(direction)
            if not data:
                return
            writer.write(data)
            try:
                await writer.drain()
            except OSError:
                return

    # --- rules

    def _rules_of_type(self, kind: type[msgspec.Struct]) -> list:  # type: ignore[type-arg]
        return [rule for rule in self._rules if isinstance(rule, kind)]

    def _is_held(self, direction: LinkDirection) -> bool:
        return any(rule.direction in (direction, LinkDirection.BOTH) for rule in self._rules_of_type(HoldTraffic))

    async def _wait_until_open(self, direction: LinkDirection) -> None:
        async with self._changed:
            await self._changed.wait_for(lambda: not self._is_held(direction))

    async def _notify(self) -> None:
        async with self._changed:
            self._changed.notify_all()

    def _abort(self, writer: asyncio.StreamWriter) -> None:
        """Close with RST instead of FIN, so that the peer does not see a graceful shutdown."""
        if writer.transport.is_closing():
            return
        with contextlib.suppress(OSError, AttributeError):
            writer.get_extra_info("socket").setsockopt(SOL_SOCKET, SO_LINGER, _RESET_ON_CLOSE)
        writer.transport.abort()
