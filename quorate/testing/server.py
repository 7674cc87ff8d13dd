"""The HTTP servers of the simulated peers.

Each peer serves the production HTTP API. Its connections are in memory, and its event loop runs in virtual time.

Invariants:
- A frozen peer accepts connections, but reads and writes nothing until it resumes.
- A stopped peer refuses connections, and a peer that crashes resets the open ones.
- Faults of the network between the peers do not affect the connections of clients.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from multidict import CIMultiDict
from prometheus_client import CollectorRegistry

from quorate.client.protocol.messages import ClientRequest
from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.netsim.world.failpoints import Killed
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World
from quorate.node.history.store import row_matches
from quorate.node.http import HttpSettings, create_server
from quorate.node.invocation.event_loops import switch_loop
from quorate.node.security.tokens import hash_token
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.history import RetentionFloor
from quorate.scheduling.model.task import Task
from quorate.testing.process_loop import ProcessLoop

PRINCIPAL = "test"
"""The principal of all clients of a simulated cluster."""
TOKEN = "simulated"
LATENCY_S = 0.0002
"""One-way latency between a client and a peer."""


@dataclass(eq=False)
class Exchange:
    """The client's view of one HTTP request and its response.

    The client is inside the context `_track_wait()` whenever it waits for the peer.

    Attributes:
        status: The response status, or 0 until the headers have arrived.
        headers: The response headers.
        close: Closes the connection, which cancels the request's handler if it is still running.
    """

    _track_wait: Callable[[], AbstractContextManager[None]]
    status: int = 0
    headers: CIMultiDict[str] = field(default_factory=CIMultiDict)
    close: Callable[[], None] = lambda: None
    _head: bytes = b""
    _chunks: deque[bytes] = field(default_factory=deque)
    _is_complete: bool = False
    _error: ConnectionError | None = None
    _changed: asyncio.Event = field(default_factory=asyncio.Event)

    def on_data(self, data: bytes) -> None:
        if not self.status:
            self._head += data
            head, separator, data = self._head.partition(b"\r\n\r\n")
            if not separator:
                return
            status_line, *lines = head.decode().split("\r\n")
            self.status = int(status_line.split()[1])
            self.headers.extend((name, value.strip()) for name, _, value in (line.partition(":") for line in lines))
        if data:
            self._chunks.append(data)
        self._changed.set()

    def on_end(self, error: ConnectionError | None) -> None:
        if error is None and not self.status:
            error = ConnectionResetError("the peer closed the connection without a response")
        self._is_complete = error is None
        self._error = error
        self._changed.set()

    async def wait_until(self, condition: Callable[[], object]) -> None:
        while not condition():
            if self._error is not None:
                raise self._error
            self._changed.clear()
            with self._track_wait():
                await self._changed.wait()

    async def read(self) -> bytes:
        await self.wait_until(lambda: self._chunks or self._is_complete)
        return self._chunks.popleft() if self._chunks else b""


class SimulatedServers:
    """The HTTP servers of all peers. A peer's server starts with the first request to its current process."""

    def __init__(self, world: World) -> None:
        self.declarations: dict[str, Declaration] = {}
        """The handlers of every peer, by name."""
        self._world = world
        self._servers: dict[str, _PeerServer] = {}
        world.stop_watchers.append(self._on_stop)

    def send(self, peer: str, request: ClientRequest, exchange: Exchange) -> None:
        """Send a request on a new connection."""
        fields = {**request.headers, "Host": "localhost", "Content-Length": len(request.body)}
        lines = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
        # An HTTP/1.0 response has no chunked encoding, and it ends when the connection closes.
        data = f"{request.method} {request.target} HTTP/1.0\r\n{lines}\r\n".encode() + request.body
        transport = _ServerTransport(self._world, exchange)
        exchange.close = transport.on_client_closed
        self._world.after(LATENCY_S, self._connect, self._world.hosts[peer], transport, data)

    def close(self) -> None:
        while self._servers:
            self._servers.popitem()[1].stop()

    def _connect(self, host: SimHost, transport: "_ServerTransport", data: bytes) -> None:
        if host.peer is None:
            transport.end(ConnectionRefusedError("the peer is not running"))
            return
        if host.id not in self._servers:
            self._servers[host.id] = _PeerServer(self._world, host, self.declarations)
        self._servers[host.id].accept(transport, data)

    def _on_stop(self, host: SimHost) -> None:
        if server := self._servers.pop(host.id, None):
            server.stop()


class _ServerLoop(ProcessLoop):
    def is_periodic(self, callback: Callable[..., object]) -> bool:
        """Return False only for `asyncio.sleep`, with which a handler delays its work.

        The other timers end long polls, send heartbeats or limit the duration of a request.
        """
        return getattr(callback, "__module__", "") != asyncio.futures.__name__


class _PeerServer:
    """The HTTP server of one peer process."""

    def __init__(self, world: World, host: SimHost, declarations: Mapping[str, Declaration]) -> None:
        self._world = world
        self._host = host
        self._loop = _ServerLoop(world, host)
        self._transports: dict[_ServerTransport, None] = {}
        with switch_loop(self._loop):
            self._http = create_server(
                host.live_peer,
                HttpSettings(handlers=declarations, tokens={hash_token(TOKEN): PRINCIPAL}),
                self._list_history,
                wake=self._wake,
                registry=CollectorRegistry(),
                identify_certificate=lambda _certificate: None,
                extra_checks=dict,
            )

    def accept(self, transport: "_ServerTransport", data: bytes) -> None:
        protocol = self._http.create_connection("127.0.0.1")
        self._transports[transport] = None
        transport.on_closed = partial(self._loop.call_soon, self._on_closed, transport, protocol)
        self._loop.call_soon(self._on_connected, transport, protocol, data)

    def stop(self) -> None:
        for transport in list(self._transports):
            transport.abort()
        self._loop.close()

    def _on_connected(self, transport: "_ServerTransport", protocol: asyncio.Protocol, data: bytes) -> None:
        others = asyncio.all_tasks(self._loop)
        protocol.connection_made(transport)
        for task in asyncio.all_tasks(self._loop) - others:
            task.add_done_callback(_raise_if_killed)
        protocol.data_received(data)

    def _on_closed(self, transport: "_ServerTransport", protocol: asyncio.Protocol) -> None:
        del self._transports[transport]
        protocol.connection_lost(None)

    def _wake(self) -> None:
        if not self._loop.is_closed():
            self._world.wake(self._host.id)

    async def _list_history(
        self, task_filter: TaskFilter, window: SeqRange, limit: int, floor: RetentionFloor
    ) -> Sequence[Task]:
        rows = [row for row in self._host.history.latest_rows() if row_matches(row, task_filter, window, floor)]
        return sorted(rows, key=lambda row: row.seq, reverse=window.order == "newest")[:limit]


def _raise_if_killed(task: asyncio.Task[Any]) -> None:
    """Pass a crash at a failpoint on to the simulation, because asyncio only stores it in the connection's task."""
    if not task.cancelled() and isinstance(error := task.exception(), Killed):
        raise error


class _ServerTransport(asyncio.Transport):
    """The peer's end of a connection. The client reads without delay, so there is no flow control."""

    def __init__(self, world: World, exchange: Exchange) -> None:
        super().__init__()
        self.on_closed: Callable[[], object] = lambda: None
        self._world = world
        self._exchange = exchange
        self._is_closing = False

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not self._is_closing:
            self._world.after(LATENCY_S, self._exchange.on_data, bytes(data))

    def end(self, error: ConnectionError | None) -> None:
        if not self._is_closing:
            self._is_closing = True
            self._world.after(LATENCY_S, self._exchange.on_end, error)
            self.on_closed()

    def close(self) -> None:
        self.end(None)

    def abort(self) -> None:
        self.end(ConnectionResetError("the peer reset the connection"))

    def on_client_closed(self) -> None:
        if not self._is_closing:
            self._world.after(LATENCY_S, self.end, ConnectionAbortedError("the client closed the connection"))

    def is_closing(self) -> bool:
        return self._is_closing

    def get_write_buffer_size(self) -> int:
        return 0

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Do nothing."""

    def pause_reading(self) -> None:
        """Do nothing."""

    def resume_reading(self) -> None:
        """Do nothing."""
