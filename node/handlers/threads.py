"""Recognize the threads that work for a handler without having its context variables.

In such a thread, `f.submit` must stage its task, because the default client would create the task even if the attempt
fails. Python does not record who started a thread, so this module wraps `Thread.start` and `ThreadPoolExecutor.submit`.
The wrappers change nothing for callers outside a handler.
"""

import contextvars
import functools
import sys
import threading
import weakref
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from concurrent.futures.thread import _worker
from typing import Any

from quorate.node.handlers.context import Context, current_or_none

_owners = weakref.WeakKeyDictionary[threading.Thread, Context]()


def find_submitting_context() -> Context | None:
    """Return the context that must stage the caller's tasks, or None if the caller does not work for a handler."""
    return current_or_none() or (_owners.get(threading.current_thread()) if _owners else None)


def has_running_threads(step: Context, *, has_succeeded: bool) -> bool:
    """Return whether an inline step that has ended has left work in other threads, other than by choice.

    A call in a pool counts unless the step has succeeded without trying to cancel it. A thread of the step's own counts
    only if the step was stopped.
    """
    was_stopped = bool(step.cancelled.reason)
    for future, is_abandoned in (step.calls_in_pools or {}).copy().items():
        if not future.done() and (is_abandoned or was_stopped or not has_succeeded):
            return True
    if not was_stopped:
        return False
    return any(_owners.get(thread) is step and _runs_application(thread, step) for thread in threading.enumerate())


def _runs_application(thread: threading.Thread, step: Context) -> bool:
    """Return False for the thread of a library, which may start it on first use and then keep it for all callers."""
    function = getattr(thread, "_target", None) or getattr(thread, "function", None) or thread.run
    while isinstance(function, functools.partial):
        function = function.func
    module = str(getattr(function, "__module__", ""))
    package = module.partition(".")[0]
    if package == "quorate" or package in sys.stdlib_module_names:
        return False
    is_installed = "-packages" in (getattr(sys.modules.get(module), "__file__", None) or "")
    step_module = "" if step.definition is None else step.definition.function.__module__
    return not is_installed or package == step_module.partition(".")[0]


def start_worker_thread(target: Callable[[], object], name: str) -> threading.Thread | None:
    """Start a thread that belongs to no handler, even if one is the caller. Return None if the host refuses it."""
    # Daemon threads let the process exit even if a handler never returns.
    thread = threading.Thread(target=target, name=name, daemon=True)
    try:
        contextvars.Context().run(thread.start)
    except RuntimeError:
        return None
    return thread


def _call_for(context: Context, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    _owners[threading.current_thread()] = context
    try:
        return function(*args, **kwargs)
    finally:
        _owners.pop(threading.current_thread(), None)


def _track_call(calls: dict[Future[Any], bool], future: Future[Any]) -> None:
    """List a call until it ends. asyncio cancels its future when a wait for it is cancelled or times out."""

    def cancel() -> bool:
        calls[future] = True
        return Future.cancel(future)

    def forget(_future: Future[Any]) -> None:
        del future.cancel, calls[future]

    calls[future] = False
    future.cancel = cancel  # type: ignore[method-assign]
    future.add_done_callback(forget)


@functools.cache
def track_handler_threads() -> None:
    start = threading.Thread.start
    submit = ThreadPoolExecutor.submit

    def start_and_track(thread: threading.Thread) -> None:
        # A pool's thread may later work for other callers, so each call is tracked instead.
        if (context := find_submitting_context()) is not None and getattr(thread, "_target", None) is not _worker:
            _owners[thread] = context
        start(thread)

    def submit_and_track(pool: ThreadPoolExecutor, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        if (context := find_submitting_context()) is None:
            return submit(pool, fn, *args, **kwargs)
        future = submit(pool, functools.partial(_call_for, context, fn), *args, **kwargs)
        if context.calls_in_pools is not None:
            _track_call(context.calls_in_pools, future)
        return future

    threading.Thread.start = start_and_track  # type: ignore[method-assign,assignment]
    ThreadPoolExecutor.submit = submit_and_track  # type: ignore[method-assign,assignment]
