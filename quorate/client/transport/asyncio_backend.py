"""The backend of `AsyncClient`, which uses asyncio and aiohttp."""

import asyncio
import io
import socket
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from typing import Any, TypeVar, cast

import aiohttp
from yarl import URL

from quorate.client.protocol.messages import ClientRequest
from quorate.client.protocol.settings import ConnectionSettings
from quorate.client.transport.backend import (
    CONNECT_S,
    IDLE_CONNECTION_S,
    MAX_CONNECTIONS,
    Backend,
    BackgroundTask,
    ResponseStream,
    UnreachableError,
)
from quorate.tls_errors import explain_validity_error_async

T = TypeVar("T")

MAX_SINGLE_WRITE_BYTES = 1024 * 1024
"""A larger request body is sent in chunks. aiohttp would otherwise warn that it may block the event loop."""

# aiohttp's own total timeout swallows a cancellation that coincides with it, so callers use asyncio's.
_TIMEOUTS = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S)

_inherited: list[object] = []
"""The connections and tasks that this process inherited through a fork.

They are kept alive because their finalizers would unregister sockets from the epoll instance shared with the parent.
"""


class AsyncioBackend(Backend):
    """Runs a client on the current event loop."""

    def __init__(self, settings: ConnectionSettings) -> None:
        self._ssl = settings.ssl_context()
        self._sessions: dict[tuple[int, str], aiohttp.ClientSession] = {}
        """The aiohttp sessions, keyed by their maximum number of connections (0 means unlimited) and shard."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._responses: set[aiohttp.ClientResponse] = set()
        self._loop: asyncio.AbstractEventLoop | None = None
        """The event loop to which the sessions belong."""

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def open(self, endpoint: str, request: ClientRequest) -> ResponseStream:
        try:
            response = await self._session(0 if request.wait_s else MAX_CONNECTIONS, request.shard).request(
                request.method,
                URL(endpoint + request.target, encoded=True),  # do not normalize names such as `..`
                data=io.BytesIO(request.body) if len(request.body) > MAX_SINGLE_WRITE_BYTES else request.body or None,
                headers=request.headers,
                timeout=_TIMEOUTS,
                allow_redirects=False,
            )
        except aiohttp.ClientConnectorError as error:
            # Report the OS error, because aiohttp's message lists irrelevant connector settings.
            cause = (
                error.certificate_error
                if isinstance(error, aiohttp.ClientConnectorCertificateError)
                else error.os_error
            )
            explanation = await explain_validity_error_async(cause, (error.host, error.port or 443))
            raise UnreachableError(explanation or getattr(cause, "strerror", None) or str(cause)) from error
        except aiohttp.ConnectionTimeoutError as error:
            raise UnreachableError(f"no connection within {CONNECT_S:g} s") from error
        except aiohttp.ClientError as error:
            raise ConnectionError(str(error)) from error
        except asyncio.CancelledError:
            # A closing connector cancels the requests that wait for a connection, which their callers did not ask for.
            if self.is_closed and not cast("asyncio.Task[Any]", asyncio.current_task()).cancelling():
                raise UnreachableError("the client is closed") from None
            raise
        if self.is_closed:
            response.close()
        return _Response(response, self._responses)

    async def resolve(self, host: str) -> set[str]:
        found = await asyncio.get_running_loop().getaddrinfo(host, None, type=socket.SOCK_STREAM)
        return {str(address[0]) for *_, address in found}

    def timeout(self, seconds: float | None) -> asyncio.Timeout:
        return asyncio.timeout(seconds)

    def signal(self) -> asyncio.Event:
        return asyncio.Event()

    def mutex(self) -> asyncio.Lock:
        return asyncio.Lock()

    def spawn(self, operation: Callable[[], Coroutine[Any, Any, None]]) -> BackgroundTask:
        # Unlike `create_task`, the constructor never starts the task eagerly, whatever the loop's task factory is.
        task = asyncio.Task(operation(), loop=asyncio.get_running_loop())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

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
        self.is_closed = True
        await self.cancel(self._tasks)
        # Closing a session does not wake the tasks that are reading its responses.
        while self._responses:
            self._responses.pop().close()
        opened, self._sessions = self._sessions, {}
        for session in opened.values():
            # A graceful close would wait forever to send the rest of a request to a frozen peer.
            for connection in cast(aiohttp.BaseConnector, session.connector)._acquired:
                connection.abort()
            await session.close()

    def after_fork(self) -> None:
        _inherited.extend((*self._sessions.values(), *self._tasks, *self._responses))
        self._sessions, self._tasks, self._responses = {}, set(), set()

    def _session(self, connections: int, shard: str) -> aiohttp.ClientSession:
        if self.is_closed:
            raise UnreachableError("the client is closed")
        loop = asyncio.get_running_loop()
        if self._sessions and loop is not self._loop:
            raise RuntimeError(
                "this AsyncClient was first used on another event loop; create one for each loop, or use quorate.Client"
            )
        self._loop = loop
        session = self._sessions.get((connections, shard))
        if session is None:
            connector = aiohttp.TCPConnector(
                limit=connections, keepalive_timeout=IDLE_CONNECTION_S, ssl=True if self._ssl is None else self._ssl
            )
            session = aiohttp.ClientSession(connector=connector, raise_for_status=False)
            # aiohttp would silently retry PUT and DELETE, hiding that the first attempt may have succeeded.
            session._retry_connection = False
            self._sessions[connections, shard] = session
        return session


class _Response:
    def __init__(self, response: aiohttp.ClientResponse, open_responses: set[aiohttp.ClientResponse]) -> None:
        self._response = response
        self._open_responses = open_responses
        open_responses.add(response)
        self.status = response.status
        self.headers = response.headers

    async def read(self) -> bytes:
        try:
            return await self._response.content.readany()
        except aiohttp.ClientError as error:
            raise ConnectionError(str(error)) from error

    def close(self) -> None:
        self._open_responses.discard(self._response)
        self._response.close()
