"""The worker's side of finding a culprit: it records which attempt each thread and each asyncio task is running.

These activities are in shared memory, so the peer can read them while the GIL is held and after the worker has died.

Invariants:
- An activity is recorded before the application's code runs, and removed when that code returns or awaits.
- An attempt that the peer has abandoned starts no further code, as if its process had died.
"""

import asyncio
import faulthandler
import os
import threading
from collections.abc import Callable, Coroutine
from typing import Any, NoReturn, Protocol

from quorate.node.handlers.context import Context, current_or_none
from quorate.node.workers.protocol.shared_state import ABANDONED, NO_SLOT, ActivityKind, SharedState


class Attributable(Protocol):
    slot: int
    """The slot of a running attempt, or `NO_SLOT` when it has ended."""


def find_owner(context: Context | None) -> Attributable | None:
    """Return the link of the attempt for which a context works, if it runs in a worker."""
    link: Any = None if context is None else context.link
    return link if hasattr(link, "slot") else None


def wait_forever() -> NoReturn:
    """Stop a thread of an abandoned attempt until the peer kills the worker."""
    while True:
        threading.Event().wait()


class AttributedCoroutine(Coroutine[Any, Any, Any]):
    """The coroutine of an asyncio task, which records its attempt each time that the event loop resumes it."""

    __slots__ = ("_coroutine", "_owner", "_state")

    def __init__(self, coroutine: Any, owner: Attributable | None, state: SharedState) -> None:
        self._coroutine = coroutine
        self._owner = owner
        self._state = state

    def send(self, value: Any) -> Any:
        return self._resume(self._coroutine.send, value)

    def throw(self, *exception: Any) -> Any:
        return self._resume(self._coroutine.throw, *exception)

    def close(self) -> None:
        self._coroutine.close()

    def __await__(self) -> Any:
        return self._coroutine.__await__()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._coroutine, name)  # Debuggers and anyio inspect the coroutine of a task.

    def _resume(self, method: Callable[..., Any], *args: Any) -> Any:
        """Run the coroutine until it next awaits. If its attempt is abandoned, suspend the task forever instead."""
        activity_id = self._state.enter(NO_SLOT if self._owner is None else self._owner.slot, ActivityKind.LOOP)
        if activity_id == ABANDONED:
            # Without this reference, garbage collection of the task would run its `finally` blocks.
            _abandoned_tasks.add(asyncio.current_task())
            never_done = asyncio.get_running_loop().create_future()
            return next(never_done.__await__())  # This gives the task what `await never_done` would.
        try:
            return method(*args)
        finally:
            self._state.leave(activity_id)


_abandoned_tasks: set[object] = set()
"""The asyncio tasks of abandoned attempts, whose cleanup must not run while another worker repeats the attempts."""


class AttributingTaskFactory:
    """A task factory that attributes each asyncio task to the attempt that creates it."""

    def __init__(self, state: SharedState, previous: Callable[..., Any] | None) -> None:
        self._state = state
        self._previous = previous

    def __call__(self, loop: asyncio.AbstractEventLoop, coroutine: Any, /, **options: Any) -> "asyncio.Task[Any]":
        if asyncio.iscoroutine(coroutine):  # The task rejects anything else.
            coroutine = AttributedCoroutine(coroutine, find_owner(current_or_none()), self._state)
        if self._previous is None:
            return asyncio.Task(coroutine, loop=loop, **options)
        task: asyncio.Task[Any] = self._previous(loop, coroutine, **options)
        return task


def record_crashes(memory_fd: int) -> None:
    """Write the stacks to the shared memory if the process receives a fatal signal."""
    faulthandler.enable(memory_fd, all_threads=True)
    # The crash of a handler's forked child is not a crash of the worker, and goes to standard error.
    os.register_at_fork(after_in_child=lambda: faulthandler.enable(2, all_threads=False))
