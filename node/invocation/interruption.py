"""Find where a handler is running, and raise `Interrupted` in it.

Python can raise an exception in another thread only asynchronously, at the thread's next call or loop iteration. The
exception is therefore sent only while the thread is in the application's code, and `call_interruptibly` takes one that
is still pending when the handler returns. A handler that is inside Quorate's code gets it when that call returns.

A *child task* is here an asyncio task that a handler has started, for example with `gather`. A frame is *protected* if
`Interrupted` must not be raised in it: it belongs to Quorate, to `logging` or to a finalizer. A *forwarder* is a
function of Quorate that only calls the application's code, and does not protect the code that it calls.

Invariants:
- `Interrupted` is raised at most once per attempt or step, and not at all if its asyncio task was cancelled first.
  A child task that blocks the event loop gets an exception of its own, which lets the attempt's task be cancelled.
- It is not raised inside Quorate's code, nor inside `logging`, whose locks the other attempts of the worker need.
"""

import asyncio
import contextlib
import ctypes
import gc
import operator
import os
import signal
import subprocess
import sys
import threading
import traceback
from collections.abc import Awaitable, Callable, Container, Iterator, Mapping, Sequence
from itertools import compress, dropwhile
from types import FrameType
from typing import Any, TypeVar

from quorate.node.handlers.context import Context, current_in
from quorate.node.invocation.errors import TRACEBACK_MAX, sanitize
from quorate.platforms import query_psutil
from quorate.scheduling.model.journal import STEP_START_SLACK_MS
from quorate.scheduling.model.outcomes import Interrupted
from quorate.scheduling.model.task import Attempt, TaskError

INTERRUPT_AFTER_S = 0.25
"""Time that a handler has to return by itself, which saves replacing its worker."""
COOPERATIVE_S = 5.0
"""The same for a handler that has looked at its cancellation signal, and is therefore expected to react to it."""
SHUTDOWN_COOPERATIVE_S = 1.0
CLEANUP_S = 6.0
"""A handler is stuck if it still runs this long after it was asked to stop, and after it was interrupted."""
STEP_CHECK_S = 0.5
"""The time in which a worker notices that a step is due, and begins to record that."""
STACK_FRAMES = 30
STACK_HEADER = "Stack of the handler when it was asked to stop (most recent call last):\n"
FAULT_STACK_HEADER = "Stack of the handler (most recent call last):\n"
RUNTIME_PACKAGES = ("invocation", "workers", "workflows")
"""The packages of `quorate.node` that call handlers. Their frames are left out of the stack of a handler."""
RUNTIME_DIRECTORIES = tuple(os.path.join(os.path.dirname(os.path.dirname(__file__)), name) for name in RUNTIME_PACKAGES)
_RUNTIME_PREFIXES = tuple(f"quorate.node.{name}." for name in RUNTIME_PACKAGES)
_FORWARDERS = {
    "quorate.node.workers.process.attribution": ("send", "throw", "_resume"),
    "quorate.tasks": ("__call__",),
    "quorate.workflows": ("__call__",),
    "quorate.node.invocation.calls": ("_call_async",),
    "quorate.contrib.django.discovery": ("run", "run_async", "_call"),
}
"""The functions of Quorate that only call the application's code, by module."""

T = TypeVar("T")

_frames_lock = threading.RLock()


def call_interruptibly(
    context: Context,  # noqa: ARG001 - `_find_stack` reads it from the frame
    function: Callable[..., T],
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
) -> T:
    """Call the application's code. This frame marks where the code of `context` begins in a thread's stack.

    If another thread sends `Interrupted` just as that code ends, it is raised here and not later in the worker's code.
    """
    try:
        return function(*args, **kwargs)
    finally:
        _receive_pending()


async def await_interruptibly(context: Context, awaitable: Awaitable[T]) -> T:  # noqa: ARG001 - as above
    """Await the application's code. This frame marks where the code of `context` begins in a thread's stack.

    `context` looks unused, but `_find_stack` reads it from the frame. If another thread sends `Interrupted` just as the
    application's code ends, the exception is raised here and not later in the worker's code.
    """
    try:
        return await awaitable
    finally:
        _receive_pending()


def _receive_pending() -> None:
    """Do nothing. Entering a function makes the interpreter raise the thread's pending exception."""


def grace_s(context: Context) -> float:
    """Return how long after the request to stop a handler is interrupted."""
    if not context.notifier.is_watched:
        return INTERRUPT_AFTER_S
    return SHUTDOWN_COOPERATIVE_S if context.cancelled.reason == "draining" else COOPERATIVE_S


def find_silence_limit_s(attempt: Attempt, step_timeout_ms: int) -> float:
    """Return how long after its latest write the attempt of a workflow counts as hung.

    Each journal write restarts the attempt's timeout. `step_timeout_ms` is the longest timeout of the unfinished steps.
    A step may start up to `STEP_START_SLACK_MS` after the write, and the worker needs `STEP_CHECK_S` to notice that the
    step has timed out. With both margins, the step times out before the whole attempt does.
    """
    return (max(attempt.timeout_ms, step_timeout_ms) + STEP_START_SLACK_MS) / 1000 + STEP_CHECK_S


def timeout_error(attempt: Attempt, stack: str) -> TaskError:
    message = f"{attempt.handler} timed out after {attempt.timeout_ms / 1000:g} s"
    return TaskError("TimeoutError", message, traceback=stack)


# --- Stacks ---


@contextlib.contextmanager
def _gc_disabled() -> Iterator[None]:
    """Disable the garbage collector, to prevent a deadlock in `sys._current_frames` in Python 3.11.

    That function holds the interpreter's lock on its list of threads while it allocates. A collection at that point
    runs arbitrary finalizers, which may need the same lock or yield the GIL to a thread that does.
    """
    # The collector is global, so the lock keeps one thread from enabling it while another is still in this block.
    with _frames_lock:
        was_enabled = gc.isenabled()
        gc.disable()
        try:
            yield
        finally:
            if was_enabled:
                gc.enable()


def _list_top_frames() -> dict[int, FrameType]:
    """Return the innermost frame of each other thread. The caller's own would keep them all in a reference cycle."""
    own = _list_top_frames.__code__
    with _gc_disabled():
        return {thread: frame for thread, frame in sys._current_frames().items() if frame.f_code is not own}


def _find_stack(frame: FrameType | None, *, in_child_task: bool = False) -> tuple[Context | None, list[FrameType]]:
    """Return the attempt or step that a thread's innermost frame works for, and its frames, outermost first.

    With `in_child_task`, look for an asyncio task that a handler has started instead, as `gather` and `wait_for` do.
    Return `(None, [])` if the thread runs no such code.
    """
    frames: list[FrameType] = []
    context = None
    while frame is not None:
        if frame.f_code is call_interruptibly.__code__ or frame.f_code is await_interruptibly.__code__:
            # The handler's own code begins at this frame, so the thread is in no child task.
            context = None if in_child_task else frame.f_locals.get("context")
            break
        if in_child_task and frame.f_code is asyncio.Handle._run.__code__:
            # The event loop calls each task from this frame. The task has inherited its handler's context variables.
            context = current_in(frame.f_locals["self"]._context)
            break
        frames.append(frame)
        frame = frame.f_back
    return (None, []) if context is None else (context, frames[::-1])


def find_child_frames(context: Context, loop_thread: int | None) -> list[FrameType]:
    """Return the frames of the child task that the event loop's thread is running now, outermost first.

    Leading forwarders are omitted. The list is empty unless the attempt or step of `context` has started that task.
    """
    with _gc_disabled():
        top = sys._current_frames().get(loop_thread or 0)  # No thread has the ID 0, so None finds no frame.
    owner, frames = _find_stack(top, in_child_task=True)
    return list(dropwhile(_is_forwarder, frames)) if owner is context else []


def format_thread_stack(thread: int) -> str:
    """Return the stack of the handler or asyncio task that a thread is running."""
    top = _list_top_frames().get(thread)
    return format_stack(_find_stack(top)[1] or _find_stack(top, in_child_task=True)[1], FAULT_STACK_HEADER)


def find_threads(context: Context, greenlet: Any = None, ignored: Container[int] = ()) -> dict[int, list[FrameType]]:
    """Return the handler's frames by thread. Under gevent, pass its greenlet, whose frames then have the key 0."""
    tops = _list_top_frames() if greenlet is None else {0: greenlet.gr_frame}
    stacks = {thread: _find_stack(frame) for thread, frame in tops.items() if thread not in ignored}
    return {thread: frames for thread, (owner, frames) in stacks.items() if owner is context and frames}


def find_loop_owner(loop_thread: int | None) -> Context | None:
    """Return the attempt or step whose code the event loop is running."""
    with _gc_disabled():
        top = sys._current_frames().get(loop_thread or 0)  # No thread has the ID 0, so None finds no frame.
    return _find_stack(top)[0] or _find_stack(top, in_child_task=True)[0]


def awaiting_frames(coroutine: Any) -> list[FrameType]:
    """Return the frames of a suspended coroutine and of those that it awaits, outermost first.

    The worker's own frames, which precede the handler's, are left out. The chain can include generators, such as that
    of an `__await__` method, whose attributes begin with `gi_` instead of `cr_`.
    """
    frames = []
    while (frame := getattr(coroutine, "cr_frame", None) or getattr(coroutine, "gi_frame", None)) is not None:
        frames.append(frame)
        coroutine = getattr(coroutine, "cr_await", None) or getattr(coroutine, "gi_yieldfrom", None)
    return list(dropwhile(lambda frame: _module_of(frame).startswith(_RUNTIME_PREFIXES), frames))


def add_awaiting_frames(task: "asyncio.Task[Any] | None", executing: list[FrameType]) -> list[FrameType]:
    """Return one stack: the frames of a suspended task, then `executing`, those of the thread or task that it awaits.

    If the two share a frame, the task is not suspended, and `executing` is already its own stack.
    """
    if task is None:
        return executing
    awaiting = awaiting_frames(task.get_coro())
    is_task_executing = bool(set(executing) & set(awaiting))
    return executing if is_task_executing else awaiting + executing


def format_stack(frames: Sequence[FrameType], header: str = STACK_HEADER) -> str:
    shown = [(frame, frame.f_lineno or 0) for frame in frames if not _is_forwarder(frame)]
    if len(shown) > STACK_FRAMES:
        del shown[STACK_FRAMES // 2 : -STACK_FRAMES // 2]  # The outermost and the innermost frames say the most.
    return join_stack(traceback.StackSummary.extract(iter(shown)).format(), header)


def join_stack(entries: Sequence[str], header: str = STACK_HEADER) -> str:
    """Join formatted frames, and keep the innermost ones if the text is too long."""
    text = sanitize(header + "".join(entries)[-TRACEBACK_MAX:], 2 * TRACEBACK_MAX)
    return text[-TRACEBACK_MAX - 100 :] if entries else ""


def _module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _is_forwarder(frame: FrameType) -> bool:
    return frame.f_code.co_name in _FORWARDERS.get(_module_of(frame), ())


def _is_protected(frame: FrameType) -> bool:
    """Return whether a frame must not be interrupted. An exception in a finalizer would be ignored."""
    return _module_of(frame).partition(".")[0] in ("quorate", "logging") or frame.f_code.co_name == "__del__"


def _is_interruptible(frames: Sequence[FrameType]) -> bool:
    """Return whether a stack is in the application's code, and no protected code has called that code."""
    if not frames or _is_protected(frames[-1]):
        return False
    return not any(_is_protected(frame) and not _is_forwarder(frame) for frame in frames)


# --- Raising ---


class Interruption:
    """Raises `Interrupted` in the handler of one attempt. `announce` is called before, possibly more than once."""

    def __init__(self, context: Context, announce: Callable[[], None] = lambda: None, greenlet: Any = None) -> None:
        self._context = context
        self._announce = announce
        self._greenlet = greenlet
        self._interrupted_children: set[FrameType] = set()

    def try_interrupt(self, *, signals_main_thread: bool, ignored: Container[int] = ()) -> None:
        """Try to interrupt the handler from another thread. The caller repeats this until `is_interrupted` is set.

        A try does nothing while the handler is in protected code. `signals_main_thread` says that the process handles
        SIGURG by calling `raise_in`, as an isolated worker does. The threads in `ignored` are not examined.
        """
        for thread, frames in find_threads(self._context, self._greenlet, ignored).items():
            if not _is_interruptible(frames):
                continue
            self._announce()
            if self._greenlet is not None:
                # Under gevent, the handler has no thread of its own, so the hub throws the exception into its greenlet.
                self._greenlet.parent.loop.run_callback(self._throw_into_greenlet)
            elif signals_main_thread and thread == threading.main_thread().ident:
                signal.pthread_kill(thread, signal.SIGURG)  # Unlike an asynchronous exception, it ends a blocking call.
            else:
                self._send_to_thread(thread, frames)

    def _send_to_thread(self, thread: int, frames: Sequence[FrameType]) -> None:
        """Raise `Interrupted` in another thread, unless the handler is already interrupted.

        `frames` is the thread's stack as the caller saw it. Nothing is raised if its last frame is no longer the
        thread's innermost one. If the thread is waiting for a subprocess, that process is terminated, so that the
        exception can arrive.
        """
        notifier = self._context.notifier
        with notifier.lock:
            if notifier.is_interrupted or not _raise_if_still_in(thread, frames[-1]):
                return
            notifier.is_interrupted = True
        _terminate_awaited_process(frames)

    def try_child_task(self, loop_thread: int | None) -> None:
        """Interrupt the attempt's child task that blocks the event loop, unless it has been interrupted before.

        Cancelling the handler has no effect while the loop is blocked. This method leaves `is_interrupted` unset, so
        that the handler's own task is still cancelled when the loop runs again. A child task is identified by its
        outermost frame.
        """
        frames = find_child_frames(self._context, loop_thread)
        if loop_thread and _is_interruptible(frames) and frames[0] not in self._interrupted_children:
            self._announce()
            if _raise_if_still_in(loop_thread, frames[-1]):
                self._interrupted_children.add(frames[0])
                # The exception cannot reach a thread while it waits for a subprocess.
                _terminate_awaited_process(frames)

    def _throw_into_greenlet(self) -> None:
        if self._claim(self._greenlet.gr_frame):
            self._greenlet.throw(Interrupted)

    def raise_in(self, frame: FrameType | None) -> None:
        """Raise `Interrupted` if the handler is in the application's code at `frame` of the calling thread."""
        if self._claim(frame):
            raise Interrupted(self._context.cancelled.reason)

    def _claim(self, frame: FrameType | None) -> bool:
        """Return whether the caller must raise `Interrupted` at `frame`, and if so, mark the handler as interrupted.

        The frame must be in this handler's unprotected code, and the handler must not have been interrupted yet.
        """
        owner, frames = _find_stack(frame)
        if owner is not self._context or not _is_interruptible(frames):
            return False
        self._announce()  # For an attempt or a step, this tells the peer that an interruption is coming.
        with owner.notifier.lock:
            was_interrupted = owner.notifier.is_interrupted
            owner.notifier.is_interrupted = True
        return not was_interrupted

    def raise_on_return(self) -> None:
        """Raise `Interrupted` when the calling thread returns from Quorate's code to the handler.

        This covers a handler that releases the GIL only inside Quorate's code, for example in a loop of requests to the
        peer. Another thread (`try_interrupt`) can examine it only at those times, and always finds protected code.

        This method installs a profile function in the thread. It therefore does nothing under a profiler, or under
        gevent, whose greenlets share a thread. It also does nothing if the handler has already been interrupted.
        """
        if not self._context.notifier.is_interrupted and self._greenlet is None and sys.getprofile() is None:
            sys.setprofile(self._on_profile_event)

    def _on_profile_event(self, frame: FrameType, event: str, _argument: object) -> None:
        """Raise `Interrupted` when a protected function returns to the application's code.

        A protected function is one that must not be interrupted, such as Quorate's own code. `raise_on_return` installs
        this method as the profile function, which Python calls at every call and return in the thread.
        """
        if event != "return" or not _is_protected(frame):
            return
        # `owner` is the context of the attempt or step that the thread runs, and `frames` is its handler's stack.
        owner, frames = _find_stack(frame.f_back)
        has_left_handler = owner is None or not frames
        if not has_left_handler and not _is_interruptible(frames):
            return  # The thread is still inside protected code, so wait for a later return.
        sys.setprofile(None)
        # After `__enter__`, the exception would skip the matching `__exit__`. After `__del__`, Python would ignore it.
        if frame.f_code.co_name in ("__enter__", "__aenter__", "__del__"):
            return  # The interruption is left to a later `raise_on_return` or `try_interrupt`.
        self.raise_in(frame.f_back)  # This does nothing if the thread has left the handler.


def _terminate_awaited_process(frames: Sequence[FrameType]) -> None:
    """Terminate the child process that a thread is waiting for, if any. `frames` is the thread's stack.

    `Interrupted` cannot reach the thread during that wait. The child's descendants are terminated too, because the
    commands of a shell would otherwise keep working and keep its pipes open.
    """
    # A waiting thread is inside a method of `Popen`, such as `wait`, whose `self` is the child.
    candidates = (frame.f_locals.get("self") for frame in frames if _module_of(frame) == "subprocess")
    child = next((each for each in candidates if isinstance(each, subprocess.Popen)), None)
    if child is None or not getattr(child, "pid", None) or child.returncode is not None:
        return  # The child may be starting or have exited.
    descendants: list[Any] = query_psutil(lambda psutil: psutil.Process(child.pid).children(recursive=True), [])
    for process in (child, *descendants):
        with contextlib.suppress(Exception):  # The process may have exited or changed its user.
            process.terminate()


def _raise_if_still_in(thread: int, frame: FrameType) -> bool:
    """Send `Interrupted` to a thread if `frame` is still its innermost one, and return whether it was sent.

    The iterators perform the check and the call in C, so the interpreter cannot switch threads between them. The
    garbage collector is paused meanwhile, because it can run arbitrary Python code.
    """
    # This is: if sys._current_frames().get(thread) is frame: PyThreadState_SetAsyncExc(thread, Interrupted)
    innermost = map(operator.methodcaller("get", thread), map(operator.call, [sys._current_frames]))
    target = compress([ctypes.c_ulong(thread)], map(operator.is_, innermost, [frame]))
    calls = map(ctypes.pythonapi.PyThreadState_SetAsyncExc, target, [ctypes.py_object(Interrupted)])
    with _gc_disabled():
        return any(calls)
