"""Recognize the threads that work for a handler without having its context.

In such a thread, `f.submit` cannot stage its task. It must fail instead of using the default client, which would create
the task even if the attempt fails. Python does not record who started a thread, so this module wraps `Thread.start`
and `ThreadPoolExecutor.submit`. The wrappers change nothing for callers outside a handler.
"""

import functools
import threading
import weakref
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from concurrent.futures.thread import _worker
from typing import Any

from quorate.node.handlers.context import Context, NoContextError, current_or_none

_handler_threads = weakref.WeakSet[threading.Thread]()


def find_submitting_context() -> Context | None:
    """Return the context that must stage the caller's tasks, or None if the caller does not work for a handler."""
    context = current_or_none()
    if context is None and _works_for_handler():
        raise NoContextError(
            "cannot submit a task from a thread that a handler started, because the task would not be atomic with the "
            "handler's result; start the thread with `contextvars.copy_context().run` or `asyncio.to_thread`, or "
            "use a `quorate.Client` to submit immediately"
        )
    return context


def _works_for_handler() -> bool:
    return current_or_none() is not None or (bool(_handler_threads) and threading.current_thread() in _handler_threads)


def _call_for_handler(function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    _handler_threads.add(threading.current_thread())
    try:
        return function(*args, **kwargs)
    finally:
        _handler_threads.discard(threading.current_thread())


@functools.cache
def track_handler_threads() -> None:
    start, submit = threading.Thread.start, ThreadPoolExecutor.submit

    def start_and_track(thread: threading.Thread) -> None:
        # A pool's thread may later work for other callers, so each call is tracked instead.
        if _works_for_handler() and getattr(thread, "_target", None) is not _worker:
            _handler_threads.add(thread)
        start(thread)

    def submit_and_track(pool: ThreadPoolExecutor, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        return submit(pool, functools.partial(_call_for_handler, fn) if _works_for_handler() else fn, *args, **kwargs)

    threading.Thread.start = start_and_track  # type: ignore[method-assign,assignment]
    ThreadPoolExecutor.submit = submit_and_track  # type: ignore[method-assign,assignment]
