"""A TCP proxy that can hold, reset, delay and throttle the traffic between two peers.

Invariants:
- Bytes arrive unchanged and in order, or the connection is reset.
- Held data is delivered when the rule is removed. After `QUEUED_CHUNKS` chunks, the sender gets backpressure.
"""

import asyncio
import contextlib
import math
import struct
from socket import SO_LINGER, SOL_SOCKET

import msgspec

CHUNK_BYTES = 64 * 1024
QUEUED_CHUNKS = 64
MAX_CONNECTIONS = 64
"""Maximum number of connections through one proxy. Two peers need only one, but dead connections may linger."""
ACCEPT_ITERATIONS = 5
"""Event-loop iterations after which an accepted connection has reached its handler."""
_RESET_ON_CLOSE = struct.pack("ii", 1, 0)


FORWARD, REVERSE = "forward", "reverse"
"""The directions of traffic. `FORWARD` is from the peer that opened the connection."""


class LinkRule(msgspec.Struct, frozen=True):
    """What a proxy does to its traffic. The default forwards it at once.

    Attributes:
        holds: The directions in which traffic is blocked silently, like packet loss.
        resets: Whether existing and new connections are reset, as by a firewall that rejects them.
        delay_s: The added latency, which does not reduce the throughput.
        bytes_per_s: The limit on the throughput in each direction.
    """

    holds: tuple[str, ...] = ()
    resets: bool = False
    delay_s: float = 0.0
    bytes_per_s: float = math.inf


OPEN, HOLD, RESET = LinkRule(), LinkRule(holds=(FORWARD, REVERSE)), LinkRule(resets=True)
_Chunks = asyncio.Queue[tuple[float, bytes]]
"""Data with the time at which it is due. A queue decouples reads from writes, so latency costs no throughput."""


class LinkProxy:
    """Forwards connections from `port` to `target`, both on 127.0.0.1."""

    def __init__(self, target: int) -> None:
        self.target = target
        self.port = 0
        self._rule = OPEN
        self._changed = asyncio.Condition()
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
        await self.apply(RESET)

    async def apply(self, rule: LinkRule) -> None:
        """Replace the current rule."""
        self._rule = rule
        async with self._changed:
            self._changed.notify_all()
        if rule.resets and self._serving:
            for task in self._serving:
                task.cancel()
            await asyncio.wait(self._serving)

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._serving.add(task)
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(self._serving.discard, task)
            cleanup.callback(_abort, writer)
            if self._rule.resets or len(self._serving) > MAX_CONNECTIONS:
                return
            try:
                await self._wait_until_open(FORWARD)
                target_reader, target_writer = await asyncio.open_connection("127.0.0.1", self.target)
                cleanup.callback(_abort, target_writer)
                async with asyncio.TaskGroup() as group:
                    for source, sink, direction in ((reader, target_writer, FORWARD), (target_reader, writer, REVERSE)):
                        chunks: _Chunks = asyncio.Queue(QUEUED_CHUNKS)
                        group.create_task(self._read(source, chunks))
                        group.create_task(self._write(chunks, sink, direction))
            except* (OSError, asyncio.CancelledError):
                pass  # One side is gone, or a rule resets the connection.

    async def _read(self, reader: asyncio.StreamReader, chunks: _Chunks) -> None:
        data = b"-"
        while data:
            try:
                data = await reader.read(CHUNK_BYTES)
            except OSError:
                data = b""  # Treat a reset as the end of the stream.
            await chunks.put((asyncio.get_running_loop().time() + self._rule.delay_s, data))

    async def _write(self, chunks: _Chunks, writer: asyncio.StreamWriter, direction: str) -> None:
        while True:
            due, data = await chunks.get()
            await asyncio.sleep(max(0.0, due - asyncio.get_running_loop().time()) + len(data) / self._rule.bytes_per_s)
            await self._wait_until_open(direction)
            if not data:
                raise ConnectionResetError
            writer.write(data)
            await writer.drain()

    async def _wait_until_open(self, direction: str) -> None:
        async with self._changed:
            await self._changed.wait_for(lambda: direction not in self._rule.holds)


def _abort(writer: asyncio.StreamWriter) -> None:
    """Close with RST instead of FIN, so that the peer does not see a graceful shutdown."""
    if writer.transport.is_closing():
        return
    with contextlib.suppress(OSError, AttributeError):
        writer.get_extra_info("socket").setsockopt(SOL_SOCKET, SO_LINGER, _RESET_ON_CLOSE)
    writer.transport.abort()
