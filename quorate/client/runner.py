"""Run the client's coroutines on behalf of the blocking client, and close the client when it is no longer used."""

import atexit
import contextlib
import functools
import sys
import weakref
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterable, Iterator
from concurrent.futures import Future
from typing import Any, Concatenate, Generic, ParamSpec, Protocol, TypeVar

from quorate.api.tasks import TaskInfo
from quorate.client.blobs import has_blobs, load_result
from quorate.client.core import ClientCore
from quorate.client.sessions.specs import thread_owner
from quorate.client.transport.blocking_backend import BlockingBackend, start_thread
from quorate.client.transport.waiter import CompletionListener

T = TypeVar("T")
P = ParamSpec("P")
Target = TypeVar("Target")
TargetT_co = TypeVar("TargetT_co", covariant=True)


class Run(Protocol):
    """Runs an operation of a client and blocks until it returns, as `BlockingRunner.run` does."""

    def __call__(self, operation: Callable[[ClientCore], Coroutine[Any, Any, T]], /) -> T: ...


JOIN_S = 0.5
"""Seconds that `close` waits for background threads. Only a thread that is still connecting needs longer to exit."""

_open_cores: dict[ClientCore, BlockingBackend] = {}


class BlockingRunner:
    """Runs the operations of a `ClientCore` in the calling thread. Thread-safe.

    Args:
        core: The core, which the runner closes when the runner is closed or garbage-collected.
        backend: The core's backend.
    """

    is_simulated = False
    """Whether operations take virtual time, so that async callers run them without a thread."""

    def __init__(self, core: ClientCore, backend: BlockingBackend) -> None:
        self.core = core
        # In a blocking client, a lock belongs to the calling thread instead of an asyncio task.
        core.owner = thread_owner
        self._backend = backend
        self._is_closed = False
        _open_cores[core] = backend
        # Close the core when this runner is garbage-collected. That can happen at any point in any thread, so the
        # finalizer must not block, and leaves the work to a new thread. Even `Thread.start` would block.
        self._finalizer = weakref.finalize(self, start_thread, lambda: _close(core, backend))
        self._finalizer.atexit = False  # At exit, `release_at_exit` closes the core instead.

    def run(self, operation: Callable[[ClientCore], Coroutine[Any, Any, T]]) -> T:
        """Run an operation and block until it returns."""
        if self._is_closed:
            raise RuntimeError("the client is closed; create a new one")
        # An audit hook rejects I/O in a workflow's body. A call on an existing connection may cause no socket event, so
        # the client raises an event of its own.
        sys.audit("quorate.client")
        self.core.detect_fork()
        return self._drive(operation(self.core))

    def call(self, function: Callable[[], None]) -> None:
        """Call a function that uses the core and never waits. It runs under the backend's lock, like any operation."""

        async def call(_: ClientCore) -> None:
            function()

        self.run(call)

    def _drive(self, coroutine: Coroutine[Any, Any, T]) -> T:
        return self._backend.run(coroutine)

    def iterate(self, items: AsyncGenerator[T, None]) -> Iterator[T]:
        """Yield the items of an async generator, and close it when the iteration ends or is abandoned."""

        async def fetch(_: ClientCore) -> T:
            return await anext(items)

        try:
            with contextlib.suppress(StopAsyncIteration):
                while True:
                    yield self.run(fetch)
        finally:
            # Closing needs the backend's lock. During interpreter shutdown, a daemon thread may have been stopped while
            # it held that lock. `_drive` is used because `run` would raise an error if the client is already closed.
            if not sys.is_finalizing():
                self._drive(_close_generator(items))

    def watch(self, listeners: Iterable[tuple[str, CompletionListener]]) -> None:
        """Call each listener when its task finishes. This call does not block."""

        async def watch(core: ClientCore) -> None:
            for task, listener in listeners:
                core.watch(task, listener)

        self.run(watch)

    def load_result(self, info: TaskInfo, timeout_s: float | None = None) -> TaskInfo:
        """Return a task whose result has the content of its blobs."""
        return self.run(lambda core: load_result(core.transport, info, timeout_s)) if has_blobs(info.result) else info

    def defer_inline_tasks(self) -> contextlib.AbstractContextManager[None]:
        """Return a block whose operations count as one call, at the end of which the inline test mode runs tasks."""
        return contextlib.nullcontext()

    def prepare_future(self, future: Future[Any]) -> None:
        """Do nothing. The runner of a simulated cluster makes a new future wait in virtual time."""

    def close(self) -> None:
        self._is_closed = True
        if self._finalizer.detach():
            _close(self.core, self._backend)
            self._backend.join(JOIN_S)


async def _close_generator(items: AsyncGenerator[Any, None]) -> None:
    await items.aclose()


def _close(core: ClientCore, backend: BlockingBackend) -> None:
    """Close a core in the calling thread, on behalf of `close` or the finalizer of its runner."""

    async def close() -> None:
        try:
            await core.close()
        finally:
            # Forbid further requests. `core.close` does not, because `release_at_exit` also calls it, and the exit
            # handlers that run after that may still use the client.
            backend.is_closed = True

    # In a forked child, this first gives up the parent's sessions, so that closing does not release the parent's locks.
    core.detect_fork()
    try:
        backend.run(close())
    finally:
        _open_cores.pop(core, None)


@atexit.register
def release_at_exit() -> None:
    """Release the locks and close the connections of all open clients, when the process exits.

    The clients are not marked as closed, so later exit handlers can still send requests with them.
    """
    for core, backend in list(_open_cores.items()):
        # In a forked child, this makes the core forget the parent's locks, so that `close` does not release them.
        core.detect_fork()
        with contextlib.suppress(RuntimeError):  # some Python versions cannot start threads at this point
            backend.run(core.close())


class BlockingWrapper(Generic[TargetT_co]):
    """The base class of blocking objects that delegate each method call to an async object."""

    def __init__(self, runner: BlockingRunner, target: TargetT_co) -> None:
        self._runner = runner
        self._target = target

    def __repr__(self) -> str:
        return repr(self._target)


def blocking(
    method: Callable[Concatenate[Target, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[BlockingWrapper[Target], P], T]:
    """Return the blocking form of an async method, for the wrapper of its class."""

    @functools.wraps(method)
    def call(self: BlockingWrapper[Target], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._runner.run(lambda _: method(self._target, *args, **kwargs))

    return call


def iterating(
    method: Callable[Concatenate[Target, P], AsyncGenerator[T, None]],
) -> Callable[Concatenate[BlockingWrapper[Target], P], Iterator[T]]:
    """Turn a method that returns an async iterator into a `BlockingWrapper` method that returns a blocking one."""

    @functools.wraps(method)
    def call(self: BlockingWrapper[Target], /, *args: P.args, **kwargs: P.kwargs) -> Iterator[T]:
        return self._runner.iterate(method(self._target, *args, **kwargs))

    return call
