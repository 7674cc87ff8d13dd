"""The interface between the client's logic and the way in which it waits.

The client's logic is written once, as coroutines that await only the operations of a `Backend`. `AsyncioBackend`
implements them with an event loop, and `BlockingBackend` with blocking calls and threads.

Invariant: with either backend, only one coroutine of a client runs at a time, and it runs until its next `await`. The
client's logic therefore needs no locks around its own state.
"""

import math
import os
import random
import secrets
import socket
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from pathlib import Path
from typing import Any, Protocol, TypeVar

from quorate.client.protocol.messages import ClientRequest, ResponseStream
from quorate.client.protocol.tasks import new_key
from quorate.platforms import boottime_s

T = TypeVar("T")

MAX_CONNECTIONS = 256
"""Limit on concurrent short requests, across all peers. Long polls are exempt, so they cannot starve keepalives.

The limit applies to each shard separately, so that the requests for an unreachable shard cannot delay the others.
"""


def process_label(program: str) -> str:
    """Return a label with the host, process ID and program name, for operators who inspect lock holders."""
    return f"{socket.gethostname()}:{os.getpid()} {program}"[:256]


class Signal(Protocol):
    """The part of `asyncio.Event` that the client uses."""

    def set(self) -> None: ...

    def clear(self) -> None: ...

    async def wait(self) -> object: ...


class ByteStream(Protocol):
    """A connection that one coroutine uses at a time. Its methods raise `OSError` once it is closed or broken."""

    async def exchange(self, data: bytes) -> bytes:
        """Send `data`, which may be empty, and wait until some bytes have arrived."""

    def poll(self) -> bytes:
        """Return some of the bytes that have already arrived, or b"" if there are none."""

    def close(self) -> None: ...


class BackgroundTask(Protocol):
    """A coroutine started by `Backend.spawn`."""

    def cancel(self) -> object:
        """Raise a `BaseException` at the coroutine's current `await`."""


class Backend(ABC):
    """The HTTP library, clocks, randomness and concurrency primitives of one client.

    The client's logic gets these only from here, so that `quorate.testing` can run it reproducibly in virtual time.

    Attributes:
        is_closed: Whether the client must not send any more requests.
        is_abandoned: Whether the application has discarded the client without closing it.
        has_channels: Whether the client may use `connect`. A simulated network carries only HTTP requests.
    """

    is_closed = False
    is_abandoned = False
    has_channels = True

    def now(self) -> float:
        """Return the time of a monotonic clock, in seconds."""
        return time.monotonic()

    def deadline_after(self, timeout_s: float | None) -> float:
        """Return the value of `now` at which a caller's timeout expires. None means never."""
        return math.inf if timeout_s is None else self.now() + timeout_s

    def lease_time(self) -> float:
        """Return the time of the clock on which leases expire, in seconds. It advances while the host is suspended."""
        return boottime_s()

    def new_key(self) -> str:
        """Return a unique idempotency key."""
        return new_key()

    def random_token(self, size_bytes: int) -> str:
        """Return an unpredictable hexadecimal string."""
        return secrets.token_hex(size_bytes)

    def jitter(self) -> float:
        """Return a random number from 0 to 1."""
        return random.SystemRandom().random()  # The global generator belongs to the application.

    def process_id(self) -> int:
        """Return the ID of the client's process."""
        return os.getpid()

    def process_label(self) -> str:
        """Return the description of the client's process that operators see in lists of lock holders."""
        return process_label(Path(sys.argv[0]).name)

    @abstractmethod
    def retire_connections(self, endpoint: str) -> None:
        """Send no further request on the existing HTTP connections to an endpoint. Requests in progress continue."""

    def can_delegate(self) -> bool:
        """Return whether the caller can safely wait for a background task to send its request."""
        return True

    def spawn_optional(self, operation: Callable[[], Coroutine[Any, Any, None]]) -> BackgroundTask:
        """Like `spawn`, for work that may be omitted if the process cannot start threads. The caller must cancel it."""
        return self.spawn(operation)

    def on_task_done(self, task: BackgroundTask, callback: Callable[[], None]) -> None:  # noqa: B027
        """Call a function when a task ends, if the application can cancel the tasks of this backend."""

    async def wait(self, signal: Signal, timeout_s: float | None) -> bool:
        """Wait until `signal`, an object like `asyncio.Event`, is set. Return False if the timeout expires first."""
        with suppress(TimeoutError):
            async with self.timeout(timeout_s):
                await signal.wait()
                return True
        return False

    @abstractmethod
    async def sleep(self, seconds: float) -> None:
        """Wait for a duration."""

    @abstractmethod
    async def open(self, endpoint: str, request: ClientRequest) -> ResponseStream:
        """Send a request once, without following redirects, and wait for the response headers.

        Raises:
            UnreachableError: The request was not sent.
            OSError: The request may have been sent, but no response arrived.
        """

    @abstractmethod
    async def connect(self, endpoint: str) -> ByteStream:
        """Open a connection for a channel, with TLS if the endpoint needs it, or raise `UnreachableError`."""

    @abstractmethod
    async def resolve(self, host: str) -> set[str]:
        """Return the IP addresses of a host, or raise `OSError`."""

    @abstractmethod
    def timeout(self, seconds: float | None) -> AbstractAsyncContextManager[object]:
        """Limit the duration of a block, like `asyncio.timeout`."""

    @abstractmethod
    def expire(self, timeout: Any) -> None:
        """Make another coroutine's `timeout` block, given by the value of its `async with`, time out now."""

    @abstractmethod
    def signal(self) -> Signal:
        """Create an event that coroutines can wait for."""

    @abstractmethod
    def mutex(self) -> AbstractAsyncContextManager[object]:
        """Create a lock that a coroutine can hold across an `await`."""

    @abstractmethod
    def spawn(self, operation: Callable[[], Coroutine[Any, Any, None]]) -> BackgroundTask:
        """Run a coroutine function in the background. It starts after the caller's next `await`."""

    @abstractmethod
    async def cancel(self, tasks: Iterable[BackgroundTask]) -> None:
        """Cancel background tasks. They send no request after this method returns."""

    @abstractmethod
    async def gather(self, operations: Sequence[Callable[[], Awaitable[T]]]) -> list[T]:
        """Run coroutine functions concurrently, and return their results in order or raise the first error."""

    @abstractmethod
    async def shield(self, operation: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine that continues even if the calling asyncio task is cancelled."""

    @abstractmethod
    async def call(self, function: Callable[[], T]) -> T:
        """Call a function of the application, which may block or use the client."""

    @abstractmethod
    def notify(self, callback: Callable[[], None]) -> None:
        """Like `call`, but for a callback whose result the caller does not need. It may be called slightly later."""

    @abstractmethod
    async def close(self) -> None:
        """Cancel all background tasks and close all connections."""

    @abstractmethod
    def after_fork(self) -> None:
        """Forget the parent's tasks and connections in a forked child, without any effect on the parent."""
