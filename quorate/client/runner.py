"""Run the async client code on a background event loop, on behalf of the blocking client.

The loop starts with the first call and stops when the runner is closed or garbage-collected. A forked child starts its
own loop and connections.
"""

import os
import threading
import weakref
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator, Sequence
from concurrent.futures import Future
from typing import Any, Generic, TypeVar

from quorate.api.tasks import TaskInfo
from quorate.client.core import ClientCore
from quorate.client.transport.http import HttpTransport
from quorate.client.transport.loop_thread import LoopThread
from quorate.client.transport.streams import AsyncStream

T = TypeVar("T")
TargetT_co = TypeVar("TargetT_co", covariant=True)


class BlockingRunner:
    """Owns a `ClientCore` and the thread that runs it. Thread-safe."""

    def __init__(self, make_core: Callable[[], ClientCore]) -> None:
        self._make_core = make_core
        self._lock = threading.Lock()
        self._runtime: _Runtime | None = None
        self._is_closed = False

    @property
    def transport(self) -> HttpTransport | None:
        """The HTTP transport that was used last, or None if no request has been made. It remains set after `close`."""
        return None if self._runtime is None else self._runtime.core.transport

    def run(self, operation: Callable[[ClientCore], Coroutine[Any, Any, T]]) -> T:
        """Run an async operation on the background event loop, and block until it returns.

        `operation` is called in the caller's thread to create the coroutine.
        """
        runtime = self._start()
        return runtime.thread.run(operation(runtime.core))

    def iterate(self, open_stream: Callable[[ClientCore], AsyncStream[T]]) -> Iterator[T]:
        """Yield the items of an async stream, fetching one batch at a time."""
        batches = open_stream(self._start().core).batches

        async def fetch(_: ClientCore) -> Sequence[T] | None:
            return await anext(batches, None)

        try:
            while (batch := self.run(fetch)) is not None:
                yield from batch
        finally:
            if isinstance(batches, AsyncGenerator) and not self._is_closed:
                self.run(lambda _: batches.aclose())

    def watch(self, futures: Sequence[tuple[str, Future[TaskInfo]]]) -> None:
        """Resolve each future when its task finishes. This call does not block."""
        runtime = self._start()
        runtime.thread.call(lambda: runtime.core.watch(futures))

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
        if self._runtime is not None:
            self._runtime.finalizer()

    def _start(self) -> "_Runtime":
        runtime = self._runtime
        if runtime is not None and runtime.pid == os.getpid() and not self._is_closed:
            return runtime
        with self._lock:
            if self._is_closed:
                raise RuntimeError("the client is closed; create a new one")
            if self._runtime is None or self._runtime.pid != os.getpid():
                self._runtime = _Runtime(self, self._make_core())
            return self._runtime


class _Runtime:
    """The event loop and the client core of one process."""

    def __init__(self, owner: BlockingRunner, core: ClientCore) -> None:
        self.pid = os.getpid()
        self.core = core
        self.thread = LoopThread("quorate-client")
        self.finalizer = weakref.finalize(owner, self.thread.stop, core.close)


class BlockingWrapper(Generic[TargetT_co]):
    """The base class of blocking objects that delegate each method call to an async object.

    The async object is not cached: `bind` creates a new one for each call. After a fork, the child process therefore
    uses its own event loop and connections instead of the parent's.
    """

    def __init__(self, runner: BlockingRunner, bind: Callable[[ClientCore], TargetT_co]) -> None:
        self._runner = runner
        self._bind = bind

    def _call(self, method: Callable[[TargetT_co], Coroutine[Any, Any, T]]) -> T:
        return self._runner.run(lambda core: method(self._bind(core)))

    def _iterate(self, method: Callable[[TargetT_co], AsyncStream[T]]) -> Iterator[T]:
        return self._runner.iterate(lambda core: method(self._bind(core)))
