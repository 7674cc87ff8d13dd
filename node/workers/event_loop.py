"""The long-lived event loop that a worker's async handlers and hooks share.

Invariant: the loop runs in a thread of its own until it is closed. Neither `SystemExit` in a background task nor
`loop.stop()` in a handler ends it.
"""

import asyncio
import contextvars
import logging
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, ParamSpec, TypeVar

from quorate.node.handlers.context import Context, current_or_none
from quorate.node.workers.interruption import call_interruptibly

MIN_EXECUTOR_THREADS = 32
"""Lower bound for the size of the executor behind `asyncio.to_thread`. asyncio's default is too small to share."""

P = ParamSpec("P")
T = TypeVar("T")

log = logging.getLogger("quorate.worker")


class AttemptExecutor(ThreadPoolExecutor):
    """The executor behind `asyncio.to_thread`, which records the attempt that made each unfinished call."""

    def __init__(self, threads: int) -> None:
        super().__init__(threads, "quorate-async")
        self._calls: dict[Future[Any], Context] = {}

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        if (context := current_or_none()) is None:
            return super().submit(fn, *args, **kwargs)
        future = super().submit(call_interruptibly, context, fn, args, kwargs)
        self._calls[future] = context.origin or context
        future.add_done_callback(self._calls.pop)
        return future

    def has_leaked_threads(self, running: Iterable[Context]) -> bool:
        """Return whether half of the executor's threads run calls of attempts that are no longer `running`.

        Cancelling `asyncio.to_thread` does not stop its thread, so calls that hang would use up the executor.
        """
        limit = self._max_workers // 2
        if len(self._calls) < limit:
            return False
        contexts = set(running)
        return sum([call.running() and owner not in contexts for call, owner in self._calls.copy().items()]) >= limit

    def has_calls(self, context: Context) -> bool:
        """Return whether a call of `asyncio.to_thread` by an attempt is still running."""
        return context in self._calls.copy().values()


class HandlerLoop:
    """An event loop that starts on first use. Any thread except the loop's own may call these methods."""

    def __init__(self, executor_threads: int) -> None:
        self.executor = AttemptExecutor(max(MIN_EXECUTOR_THREADS, executor_threads))
        self._lock = threading.Lock()
        self._started: tuple[asyncio.AbstractEventLoop, threading.Thread] | None = None
        self._closing = False
        self._tasks: set[asyncio.Task[None]] = set()
        """Strong references to the running tasks, which asyncio itself references only weakly."""

    @property
    def thread(self) -> int | None:
        return None if self._started is None else self._started[1].ident

    def call_soon(self, callback: Callable[[], object]) -> None:
        self._ensure_started().call_soon_threadsafe(callback)

    def spawn(self, function: Callable[[], Coroutine[Any, Any, None]], variables: contextvars.Context) -> None:
        """Run `function()` as an asyncio task with the given context variables."""

        def create_task() -> None:
            task = asyncio.create_task(function(), context=variables)
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

        self.call_soon(create_task)

    def run(self, awaitable: Awaitable[T]) -> T:
        """Await an object on the loop, with the caller's context variables, and return its result."""

        async def wait() -> T:
            return await awaitable

        return asyncio.run_coroutine_threadsafe(wait(), self._ensure_started()).result()

    def close(self) -> None:
        """Cancel the remaining tasks, close the loop and wait for its thread."""
        if self._started is not None:
            loop, thread = self._started
            loop.call_soon_threadsafe(self._stop, loop)
            thread.join()

    def _stop(self, loop: asyncio.AbstractEventLoop) -> None:
        self._closing = True
        loop.stop()

    def _ensure_started(self) -> asyncio.AbstractEventLoop:
        with self._lock:
            if self._started is None:
                loop = asyncio.new_event_loop()
                loop.set_default_executor(self.executor)
                thread = threading.Thread(target=self._serve, args=(loop,), name="quorate-loop", daemon=True)
                thread.start()
                self._started = loop, thread
            return self._started[0]

    def _serve(self, loop: asyncio.AbstractEventLoop) -> None:
        asyncio.set_event_loop(loop)
        with asyncio.Runner(loop_factory=lambda: loop):
            while not self._closing:
                try:
                    loop.run_forever()
                except (SystemExit, KeyboardInterrupt) as error:
                    log.warning("An asyncio task raised %s, which the worker ignores", type(error).__name__)
