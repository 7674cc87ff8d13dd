"""The backend of `AsyncClient`, which uses asyncio and aiohttp."""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from typing import Any, TypeVar, cast

from quorate.client.protocol.messages import ClientRequest, ResponseStream
from quorate.client.protocol.settings import ConnectionSettings
from quorate.client.transport.backend import MAX_CONNECTIONS, Backend, BackgroundTask, ByteStream
from quorate.client.transport.tls import ClientTls
from quorate.connections import UnreachableError
from quorate.connections.aio import AsyncPool, AsyncStream
from quorate.connections.unix import find_socket_path

T = TypeVar("T")

SOCKET_URL = "http://localhost"

_inherited: list[object] = []
"""The connections and tasks that this process inherited through a fork.

They are kept alive because their finalizers would unregister sockets from the epoll instance shared with the parent.
"""


class AsyncioBackend(Backend):
    """Runs a client on the current event loop."""

    def __init__(self, settings: ConnectionSettings) -> None:
        self._tls = ClientTls(settings, self.notify)
        self._pools: dict[tuple[int, str, str], AsyncPool] = {}
        """The connection pools, keyed by connection limit (0 means unlimited), shard and Unix socket path (or "")."""
        self._streams: set[AsyncStream] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        self._loop: asyncio.AbstractEventLoop | None = None
        """The event loop to which the pools belong."""

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def open(self, endpoint: str, request: ClientRequest) -> ResponseStream:
        """Send a request through the connection pool for its shard, its socket and its kind (short or long poll)."""
        socket_path = find_socket_path(endpoint)
        max_connections = 0 if request.wait_s else MAX_CONNECTIONS  # Long polls have no limit.
        pool = self._pool(max_connections, request.shard, socket_path)
        url = (SOCKET_URL if socket_path else endpoint) + request.target
        return await pool.open(request.method, url, request.headers, request.body, self._tls.current())

    async def connect(self, endpoint: str) -> ByteStream:
        self._check_usable()
        stream = AsyncStream(self._streams)
        await stream.connect(endpoint, self._tls.current())
        return stream

    def retire_connections(self, endpoint: str) -> None:
        socket_path = find_socket_path(endpoint)
        for (_, _, pool_path), pool in self._pools.items():
            if pool_path == socket_path:
                pool.retire_connections(SOCKET_URL if socket_path else endpoint)

    async def resolve(self, host: str) -> set[str]:
        found = await asyncio.get_running_loop().getaddrinfo(host, None, type=socket.SOCK_STREAM)
        return {str(address[0]) for *_, address in found}

    def timeout(self, seconds: float | None) -> asyncio.Timeout:
        return asyncio.timeout(seconds)

    def expire(self, timeout: asyncio.Timeout) -> None:
        if not timeout.expired():
            timeout.reschedule(0)

    def signal(self) -> asyncio.Event:
        return asyncio.Event()

    def mutex(self) -> asyncio.Lock:
        return asyncio.Lock()

    def spawn(self, operation: Callable[[], Coroutine[Any, Any, None]]) -> BackgroundTask:
        # `Backend.spawn` promises that the task starts only after the caller's next `await`. With an eager task factory
        # on the loop, `create_task` would start it at once, but the constructor ignores that factory.
        task = asyncio.Task(operation(), loop=asyncio.get_running_loop())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def on_task_done(self, task: BackgroundTask, callback: Callable[[], None]) -> None:
        cast("asyncio.Task[None]", task).add_done_callback(lambda _: callback())

    async def cancel(self, tasks: Iterable[BackgroundTask]) -> None:
        running = cast("list[asyncio.Task[None]]", list(tasks))
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)

    async def gather(self, operations: Sequence[Callable[[], Awaitable[T]]]) -> list[T]:
        return await asyncio.gather(*(operation() for operation in operations))

    async def shield(self, operation: Coroutine[Any, Any, T]) -> T:
        return await asyncio.shield(operation)

    async def call(self, function: Callable[[], T]) -> T:
        return function()

    def notify(self, callback: Callable[[], None]) -> None:
        callback()

    async def close(self) -> None:
        """Cancel the background tasks, and then close the connections of channels and the HTTP connection pools."""
        self.is_closed = True
        await self.cancel(self._tasks)
        if self._streams:
            for stream in list(self._streams):
                stream.close()
            await asyncio.sleep(0)  # A transport closes its socket in the next iteration of the loop.
        opened = self._pools
        self._pools = {}
        for pool in opened.values():
            await pool.aclose()

    def after_fork(self) -> None:
        _inherited.extend((*self._pools.values(), *self._streams, *self._tasks))
        self._pools = {}
        self._streams = set()
        self._tasks = set()

    def _check_usable(self) -> None:
        """Raise an error if the client is closed, or if its connections belong to another event loop."""
        if self.is_closed:
            raise UnreachableError("the client is closed")
        loop = asyncio.get_running_loop()
        if self._pools and loop is not self._loop:
            raise RuntimeError(
                "this AsyncClient was first used on another event loop; create one for each loop, or use quorate.Client"
            )
        self._loop = loop

    def _pool(self, max_connections: int, shard: str, socket_path: str) -> AsyncPool:
        """Return the connection pool for these parameters, and create it on first use.

        Each shard has its own pools, so that requests for an unreachable shard cannot use up the others' connections.
        """
        self._check_usable()
        key = max_connections, shard, socket_path
        if key not in self._pools:
            self._pools[key] = AsyncPool(max_connections, socket_path)
        return self._pools[key]
