"""Run the calls of a blocking client on behalf of an event loop.

Invariant: a call that was cancelled delays neither the end of the loop nor that of the process.
"""

import _thread
import asyncio
import contextlib
import contextvars
import weakref
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any, TypeVar

from quorate.client.core import ClientCore
from quorate.client.runner import BlockingRunner, Run
from quorate.client.transport.blocking_backend import Cancellation

R = TypeVar("R")
T = TypeVar("T")

MAX_THREADS = 64
"""Limit on the concurrent requests of one event loop. Waiting for a result needs no thread."""

_thread_slots = weakref.WeakValueDictionary[asyncio.AbstractEventLoop, asyncio.Semaphore]()


async def call_cancellably(runner: BlockingRunner, function: Callable[[Run], T]) -> T:
    """Call a function in a thread. If the caller is cancelled, stop the client operations that the function runs.

    The function must run those operations with the `Run` that it receives.
    """
    if runner.is_simulated:  # It takes only virtual time, and needs no thread.
        return function(runner.run)
    cancellation = Cancellation()

    def run(operation: Callable[[ClientCore], Coroutine[Any, Any, R]]) -> R:
        return runner.run(lambda core: cancellation.run(core.backend, lambda: operation(core)))

    try:
        return await call_in_thread(runner, lambda: function(run))
    except asyncio.CancelledError:
        with contextlib.suppress(RuntimeError):  # A closed client raises this, and has nothing left to cancel.
            runner.call(cancellation.cancel)
        raise


async def call_in_thread(runner: BlockingRunner, function: Callable[[], T]) -> T:
    """Call a blocking function in a new daemon thread, with the caller's context variables, and return its result.

    Each event loop runs at most `MAX_THREADS` such calls at once. Cancelling the caller does not stop the function; use
    `call_cancellably` for that.

    `asyncio.to_thread` is unsuitable: during an outage, the calls would occupy the application's small executor, and a
    call that was cancelled would still delay the end of the loop and of the process.
    """
    if runner.is_simulated:  # It takes only virtual time, and needs no thread.
        return function()
    slots = _thread_slots.setdefault(asyncio.get_running_loop(), asyncio.Semaphore(MAX_THREADS))
    await slots.acquire()
    source: Future[T] = Future()
    outcome = follow(source)
    outcome.add_done_callback(lambda _: slots.release())

    def call(future: Future[T]) -> None:
        try:
            future.set_result(function())
        except BaseException as error:  # noqa: BLE001 - raised in the caller
            future.set_exception(error)
            # The error's traceback refers to this frame, so this variable would close a reference cycle.
            del future

    try:
        _thread.start_new_thread(contextvars.copy_context().run, (call, source))
    except RuntimeError:  # Python 3.12 starts no threads in exit handlers.
        call(source)
    # If the caller is cancelled, `asyncio.wait` leaves `outcome` pending, so the slot stays taken until the thread
    # ends. `asyncio.shield` would too, but in newer Python versions it logs an error that the function raises later.
    await asyncio.wait([outcome])
    try:
        return outcome.result()
    finally:
        del source, outcome  # They form a reference cycle with an error, which would keep the call's arguments.


def follow(source: Future[T]) -> "asyncio.Future[T]":
    """Return a future on the running event loop that receives the outcome of the thread-safe future `source`.

    Unlike with `asyncio.wrap_future`, cancelling the returned future does not cancel `source`, and the loop may be
    closed before `source` is done. The returned future also keeps `source` alive, because the client stops polling for
    a task once its handle's future has been garbage collected.
    """
    loop = asyncio.get_running_loop()
    future: asyncio.Future[T] = loop.create_future()

    # `source` stores its callbacks, so `copy` and `notify` receive it as the argument `done`. A closure over `source`
    # would form a reference cycle, and keep the result in memory until the next garbage collection.
    def copy(done: Future[T]) -> None:
        """Copy the outcome of `done` to the asyncio `future`, unless the caller has already cancelled `future`."""
        if future.done():
            return
        if done.cancelled():
            future.cancel()
        elif (error := done.exception()) is None:
            future.set_result(done.result())
        else:
            future.set_exception(error)
            # Mark the error as retrieved. asyncio would otherwise log it if the caller has stopped waiting.
            future.exception()

    def notify(done: Future[T]) -> None:
        with contextlib.suppress(RuntimeError):  # The loop has been closed.
            loop.call_soon_threadsafe(copy, done)

    future.add_done_callback(lambda _: source)  # The callback does nothing, but holds a reference to `source`.
    # `source` may be a handle's `_InfoFuture`, whose own `add_done_callback` keeps it alive until its task has
    # finished. Calling the base class's method instead lets the polling end once the caller discards `future`.
    Future.add_done_callback(source, notify)
    return future
