"""The long-lived event loop that a worker's async handlers and hooks share.

Invariant: the loop runs in a thread of its own until it is closed. Neither `SystemExit` in a background task nor
`loop.stop()` in a handler ends it.
"""

import asyncio
import contextvars
import logging
import selectors
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor
from functools import partial
from typing import Any, ParamSpec, TypeVar

from quorate.node.handlers.context import Context, current_or_none, set_current
from quorate.node.handlers.threads import start_worker_thread
from quorate.node.invocation.event_loops import switch_loop
from quorate.node.invocation.interruption import call_interruptibly
from quorate.node.workers.process.attribution import Attributable, AttributingTaskFactory, find_owner
from quorate.node.workers.protocol.shared_state import ABANDONED, NO_SLOT, ActivityKind, SharedState

MIN_EXECUTOR_THREADS = 32
"""Lower bound for the size of the executor behind `asyncio.to_thread`. asyncio's default is too small to share."""

P = ParamSpec("P")
T = TypeVar("T")

log = logging.getLogger("quorate.worker")


class AttemptExecutor(ThreadPoolExecutor):
    """The executor behind `asyncio.to_thread`, which records the attempt that made each unfinished call."""

    def __init__(self, threads: int, state: SharedState) -> None:
        super().__init__(threads, "quorate-async")
        self._state = state
        self._calls: dict[Future[Any], Context] = {}
        """The context of the attempt that has made each unfinished call. That of a step counts for its workflow."""

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Queue a call. If an attempt makes it, the call is attributed to that attempt and can be interrupted."""
        if (context := current_or_none()) is None:
            return super().submit(fn, *args, **kwargs)
        future = super().submit(
            self._run_attributed, find_owner(context), partial(call_interruptibly, context, fn, args, kwargs)
        )
        self._calls[future] = context.origin or context  # The `origin` of a step is its workflow's context.
        future.add_done_callback(self._calls.pop)
        return future

    def _run_attributed(self, owner: Attributable | None, call: Callable[[], T]) -> T:
        """Run `call` as an activity of the attempt `owner`, so that the peer can see whose code this thread runs."""
        activity_id = self._state.enter(NO_SLOT if owner is None else owner.slot, ActivityKind.CALL)
        if activity_id == ABANDONED:
            raise CancelledError  # The peer has requeued the attempt, so its code must not run in this worker.
        try:
            return call()
        finally:
            self._state.leave(activity_id)

    def has_leaked_threads(self, running: Iterable[Context]) -> bool:
        """Return whether half of the executor's threads run calls of attempts that are no longer `running`.

        Cancelling `asyncio.to_thread` does not stop its thread, so calls that hang would use up the executor.
        """
        limit = self._max_workers // 2
        if len(self._calls) < limit:
            return False
        contexts = set(running)
        leaked = [call for call, owner in self._calls.copy().items() if call.running() and owner not in contexts]
        return len(leaked) >= limit

    def has_calls(self, context: Context) -> bool:
        """Return whether a call of `asyncio.to_thread` by an attempt is still running."""
        return context in self._calls.copy().values()


def _create_greenlet_loop() -> asyncio.AbstractEventLoop:
    """Create the worker's event loop for an application in which gevent has replaced the threads.

    asyncio records one running loop for each thread of the OS. Under gevent, this loop and the loops of workflows are
    all greenlets of one such thread. Other greenlets run while this loop waits in `select`, so it gives up its place as
    the running loop for that time.
    """
    selector: Any = selectors.DefaultSelector()
    select = selector.select
    other_loop = None

    def select_without_loop(timeout: float | None = None) -> Any:
        """Wait for I/O events. Meanwhile, the running loop is `other_loop`, which the other greenlets last saw."""
        nonlocal other_loop
        with switch_loop(other_loop):
            events = select(timeout)
            other_loop = asyncio._get_running_loop()
        return events

    selector.select = select_without_loop
    return asyncio.SelectorEventLoop(selector)


class HandlerLoop:
    """An event loop that starts on first use. Any thread except the loop's own may call these methods."""

    def __init__(self, executor_threads: int, state: SharedState, *, uses_greenlets: bool = False) -> None:
        self.executor = AttemptExecutor(max(MIN_EXECUTOR_THREADS, executor_threads), state)
        self._state = state
        self._lock = threading.Lock()
        self._create_loop = _create_greenlet_loop if uses_greenlets else asyncio.new_event_loop
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._is_closed = False
        """Whether the loop accepts no more callbacks."""
        self._may_exit = False
        """Whether `close` has stopped the loop. After any other stop, its thread runs it again."""
        self._tasks: set[asyncio.Task[None]] = set()
        """Strong references to the running tasks, which asyncio itself references only weakly."""

    @property
    def thread(self) -> int | None:
        return None if self._thread is None else self._thread.ident

    def call_soon(self, callback: Callable[[], object]) -> None:
        """Schedule a callback, unless the loop is closed. It does not keep the caller's context variables alive."""
        with self._lock:
            if not self._is_closed:
                self._ensure_started().call_soon_threadsafe(callback, context=contextvars.Context())

    def call_for(self, owner: Context, callback: Callable[[], object]) -> None:
        """Like `call_soon`, but attribute the asyncio tasks that the callback creates to an attempt."""
        self.call_soon(partial(self._run_for, owner, callback))

    def _run_for(self, owner: Context, callback: Callable[[], object]) -> None:
        self._install_task_factory(asyncio.get_running_loop())  # A hook or a handler may have replaced it.
        set_current(owner)
        callback()

    def _install_task_factory(self, loop: asyncio.AbstractEventLoop) -> None:
        if not isinstance(factory := loop.get_task_factory(), AttributingTaskFactory):
            loop.set_task_factory(AttributingTaskFactory(self._state, factory))

    def spawn(
        self, function: Callable[[], Coroutine[Any, Any, None]], variables: contextvars.Context, owner: Context
    ) -> None:
        """Run `function()` with the given context variables, in an asyncio task attributed to the attempt `owner`."""

        def create_task() -> None:
            task = asyncio.create_task(function(), context=variables)
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

        self.call_for(owner, create_task)

    def run(self, awaitable: Awaitable[T]) -> T:
        """Await an object on the loop, with the caller's context variables, and return its result."""

        async def wait() -> T:
            return await awaitable

        with self._lock:
            future = asyncio.run_coroutine_threadsafe(wait(), self._ensure_started())
        return future.result()

    def ensure_thread(self) -> bool:
        """Try again to start the loop's thread if the OS has refused it. Return False if the loop still needs one."""
        with self._lock:
            if self._loop is None or self._is_closed:
                return True
            self._ensure_started()
            return self._thread is not None

    def close(self) -> None:
        """Cancel the remaining tasks, close the loop and wait for its thread."""
        with self._lock:
            self._is_closed = True
        if self._loop is not None and self._thread is not None:
            self._loop.call_soon_threadsafe(self._stop, self._loop)
            self._thread.join()

    def _stop(self, loop: asyncio.AbstractEventLoop) -> None:
        self._may_exit = True
        loop.stop()

    def _ensure_started(self) -> asyncio.AbstractEventLoop:
        """Return the loop, after creating it and starting its thread if necessary.

        If the OS refuses the thread, the loop only queues its callbacks until a later call succeeds in starting one.
        """
        if self._loop is None:
            # A loop keeps the context variables of its creator, which may be a workflow.
            self._loop = contextvars.Context().run(self._create_loop)
            self._loop.set_default_executor(self.executor)
            self._install_task_factory(self._loop)
        self._thread = self._thread or start_worker_thread(partial(self._serve, self._loop), "quorate-loop")
        return self._loop

    def _serve(self, loop: asyncio.AbstractEventLoop) -> None:
        """Run the loop until `close`, even if a handler calls `loop.stop()` or a task raises `SystemExit`."""
        asyncio.set_event_loop(loop)
        with asyncio.Runner(loop_factory=lambda: loop):  # At its exit, it cancels the remaining tasks.
            while not self._may_exit:
                try:
                    loop.run_forever()
                except (SystemExit, KeyboardInterrupt) as error:
                    log.warning("An asyncio task raised %s, which the worker ignores", type(error).__name__)
