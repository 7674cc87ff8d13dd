"""`quorate.pipeline`, which lets a loop submit its next task before the cluster has acknowledged the previous one.

Invariants:
- When the block ends without an exception, every task that it submitted is durable.
- Every failed submission is reported when the block ends, even if the block has already seen and handled its error.
- At most `MAX_PENDING_TASKS` tasks and about `MAX_PENDING_BYTES` are unacknowledged. A further submission waits.
- An interrupted block withdraws the tasks that have not been sent.
- Only the thread or asyncio task that entered the block is pipelined. Others that inherit its context are not.
"""

import asyncio
import contextvars
import os
import sys
import threading
import weakref
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass
from typing import Any

from quorate.client.core import ClientCore, PreparedTasks
from quorate.client.sender import Submission, is_permanent
from quorate.errors import OutcomeUnknownError, PipelineError

MAX_PENDING_TASKS = 2_000
MAX_PENDING_BYTES = 8 * 1024 * 1024
MAX_FAILURES = 1_000
MAX_FAILED_BYTES = 64 * 1024 * 1024
"""A block keeps the requests of its rejected tasks, so it accepts no more tasks once it reaches either limit."""
HANDLES_PER_POLL = 1_000

Operation = Callable[[ClientCore], Coroutine[Any, Any, None]]
Call = Callable[[Callable[[], None]], None]

ACTIVE: contextvars.ContextVar["Pipeline | None"] = contextvars.ContextVar("quorate.pipeline", default=None)


@dataclass(slots=True)
class PendingTask:
    """A pipelined task, with the middleware that stays entered until its outcome is known.

    Attributes:
        run: Runs an operation of the task's client. In an `async with` block, it returns an awaitable.
        call: Calls a function that uses `core`, which is not thread-safe. The function must not wait.
        context: The context of the middleware, which keeps the tracing spans of consecutive tasks apart.
        siblings: The handles whose results are fetched with one shared poll.
    """

    request: Mapping[str, Any]
    submission: Submission
    core: ClientCore
    run: Callable[[Operation], Any]
    call: Call
    middleware: AbstractContextManager[PreparedTasks]
    context: contextvars.Context
    siblings: list[weakref.ref[Any]]
    pid: int
    is_enqueued: bool = False

    def enqueue(self) -> None:
        self.core.sender.enqueue(self.submission)
        self.is_enqueued = True

    def withdraw(self) -> None:
        self.core.sender.withdraw(self.submission)

    async def wait(self, core: ClientCore, timeout_s: float | None = None) -> None:
        """Wait until the cluster has accepted or rejected the task."""
        # A forked child has a copy of the submission, but not the background task that would settle it.
        if self.pid != core.pid and not self.submission.is_settled:
            raise OutcomeUnknownError("the parent process had not finished submitting this task when it forked")
        async with core.backend.timeout(timeout_s):
            await core.sender.wait(self.submission)


class Pipeline:
    """The context manager that `quorate.pipeline` returns."""

    def __init__(self) -> None:
        self._owner: tuple[int, object] | None = None
        """The process ID and the thread or asyncio task that entered the block. The process ID is 0 afterwards."""
        self._pending: deque[PendingTask] = deque()
        """The submitted tasks, oldest first. Each stays until its submission and all earlier ones have an outcome."""
        self._pending_bytes = 0
        self._failed_bytes = 0
        """The size of the requests in `_failures`. At `MAX_FAILED_BYTES`, the block accepts no more tasks."""
        self._failures: list[tuple[Mapping[str, Any], Exception]] = []
        """The request and the error of each failed task, for the `PipelineError` at the end of the block."""
        self._is_stopped = False
        """Whether the block accepts no more tasks, because of an outage or too many rejections."""
        self._siblings: list[weakref.ref[Any]] = []
        """The latest group of handles that share one poll for their results. The client adds each new handle to it."""

    def __enter__(self) -> None:
        self._open(threading.get_ident())

    async def __aenter__(self) -> None:
        self._open(asyncio.current_task())

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        with self._closing(error):
            for task in self.iter_unsettled(error):
                task.run(task.wait)

    async def __aexit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        with self._closing(error):
            for task in self.iter_unsettled(error):
                await task.run(task.wait)

    def iter_unsettled(self, error: BaseException | None) -> Iterator[PendingTask]:
        """Yield the oldest task whose outcome is not known yet, until there is none. The caller must wait for each.

        `error` is the exception that is ending the block, if any. After an interruption such as Ctrl-C or a
        cancellation, nothing is yielded, so that the block ends without waiting.
        """
        owner_pid = None if self._owner is None else self._owner[0]
        if owner_pid != os.getpid():  # A child that was forked inside the block leaves the tasks to its parent.
            self._pending.clear()
            self._failures.clear()
        # `_finish_settled` removes the oldest tasks whose outcomes are known, and returns the number that remain.
        while self._finish_settled() and not _is_interruption(error):
            yield self._pending[0]

    def submit(
        self, core: ClientCore, run: Callable[[Operation], None], call: Call, request: Mapping[str, Any]
    ) -> PendingTask:
        """Queue a task, after waiting for the oldest ones if too many are pending.

        `core` belongs to the task's client and is not thread-safe, so it is used through two functions of that client:
        `run` for an async operation, and `call` for a function that never waits. A block may use several clients, so
        each pending task is awaited through its own `run`.
        """
        while self._is_full():
            self._pending[0].run(self._pending[0].wait)
        return self._add(core, run, call, request)

    async def submit_async(
        self, core: ClientCore, run: Callable[[Operation], Awaitable[None]], call: Call, request: Mapping[str, Any]
    ) -> PendingTask:
        """Queue a task of an async client. See `submit`."""
        while self._is_full():
            await self._pending[0].run(self._pending[0].wait)
        return self._add(core, run, call, request)

    def _open(self, owner: object) -> None:
        if self._owner is not None:
            raise RuntimeError("this pipeline has already been used; call quorate.pipeline() for each block")
        self._owner = os.getpid(), owner
        self._token = ACTIVE.set(self)

    def _add(
        self, core: ClientCore, run: Callable[[Operation], Any], call: Call, request: Mapping[str, Any]
    ) -> PendingTask:
        """Enter the task's submit middleware, and pass the task to the client's sender.

        The middleware stays entered until the task's outcome is known. Raise `PipelineError` if an outage or too many
        rejections have stopped the block.
        """
        if self._is_stopped:
            raise PipelineError(self._failures)
        middleware = core.prepare([request])
        # The middleware of many tasks is entered at once, so each gets its own context, which keeps their spans apart.
        context = contextvars.copy_context()
        context.run(ACTIVE.set, None)  # A submission by the middleware itself is not pipelined.
        prepared = context.run(middleware.__enter__)
        # Siblings are handles whose results are fetched with one poll. Start a new group once the current one is full.
        if len(self._siblings) >= HANDLES_PER_POLL:
            self._siblings = []
        submission = prepared.to_submission()
        task = PendingTask(
            prepared.tasks[0], submission, core, run, call, middleware, context, self._siblings, os.getpid()
        )
        self._pending.append(task)
        self._pending_bytes += submission.size_bytes
        try:
            call(task.enqueue)
        except BaseException:
            if not task.is_enqueued:  # The block must not wait for a task that may never be sent.
                submission.settle()
            raise
        return task

    def _is_full(self) -> bool:
        """Finish the settled tasks, and return whether the remaining ones reach a limit."""
        return self._finish_settled() >= MAX_PENDING_TASKS or self._pending_bytes >= MAX_PENDING_BYTES

    def _finish_settled(self) -> int:
        """Finish the oldest tasks, as far as their outcomes are known, and return the number of pending tasks."""
        while self._pending and self._pending[0].submission.is_settled:
            self._finish_oldest(self._pending[0].submission.error)
        return len(self._pending)

    @contextmanager
    def _closing(self, error: BaseException | None) -> Iterator[None]:
        """Wrap the wait for the pending tasks at the end of the block, and then close the pipeline.

        `error` is the exception that ended the block, if any. If the wait itself raises an exception, for example on
        Ctrl-C, `_close` receives that one instead. In either case, `_close` may raise `PipelineError`.
        """
        try:
            yield
        except BaseException as interruption:
            self._close(interruption)
            raise
        self._close(error)

    def _finish_oldest(self, error: Exception | None) -> None:
        """Remove the oldest pending task, and exit its submit middleware with `error` (None if it was accepted).

        A failure, including one that the middleware raises on exit, is kept for the end of the block. It also stops the
        pipeline if it indicates an outage, or if the kept failures have reached their limits.
        """
        task = self._pending.popleft()
        self._pending_bytes -= task.submission.size_bytes
        try:
            task.context.run(task.middleware.__exit__, type(error) if error else None, error, None)
        except Exception as raised:  # noqa: BLE001 - the end of the block reports it
            error = raised
        if error is not None:
            self._failures.append((task.request, error))
            self._failed_bytes += task.submission.size_bytes
            is_at_limit = len(self._failures) >= MAX_FAILURES or self._failed_bytes >= MAX_FAILED_BYTES
            # An error that is not a permanent rejection indicates an outage, in which later tasks would fail too.
            self._is_stopped |= is_at_limit or not is_permanent(error)
        if task.submission.id:  # The task was accepted. Free its arguments, because the caller may keep the handle.
            task.request = {}
            task.submission.body = b""
            task.submission.blobs = {}

    def _close(self, error: BaseException | None) -> None:
        """End the block: withdraw the tasks that have not been sent, and raise `PipelineError` if any task has failed.

        `error` is the exception that ended the block, if any. Tasks are still pending here only if the block or its
        final wait was interrupted. Those that were sent but not answered are reported with an unknown outcome.
        """
        with suppress(ValueError):  # A block in a generator may end in another context.
            ACTIVE.reset(self._token)
        self._owner = 0, None
        # The sender may still be running. Withdrawing the newest task first keeps it from sending a task whose
        # predecessor was withdrawn.
        for task in reversed(self._pending):
            with suppress(RuntimeError):  # A closed client sends nothing.
                task.call(task.withdraw)
        while self._pending:
            submission = self._pending[0].submission
            unknown = OutcomeUnknownError("the block was interrupted before the cluster confirmed this task")
            self._finish_oldest(submission.error if submission.is_settled else unknown)
        if not self._failures:
            return
        failure = PipelineError(self._failures)
        # Ctrl-C and cancellation must propagate unchanged, so they only get a note.
        if error is not None and _is_interruption(error):
            error.add_note(str(failure))
            return
        if error is not None and not isinstance(error, PipelineError):
            raise failure from error
        # The block raised nothing, or only the `PipelineError` of a stopped pipeline, which `failure` supersedes.
        _, first_error = self._failures[0]
        raise failure from first_error


def _is_interruption(error: BaseException | None) -> bool:
    """Return whether a block was aborted, for example by Ctrl-C or a cancellation, and must not wait for its tasks.

    An aborted block reports its unsent tasks only in a note on the exception. Python prints neither `SystemExit` nor
    `GeneratorExit`, so nobody would see that note. After these two, the block therefore waits for its tasks, as it does
    after an ordinary `Exception` or none.
    """
    return not isinstance(error, Exception | SystemExit | GeneratorExit | None)


def find_pipeline(*, is_async: bool) -> Pipeline | None:
    """Return the pipeline that the calling thread has entered, or with `is_async` the calling asyncio task."""
    active = ACTIVE.get()
    if active is None:
        return None
    # A thread, asyncio task or process that was started inside the block may inherit `ACTIVE`, but is not pipelined.
    caller = asyncio.current_task() if is_async else threading.get_ident()
    return active if active._owner == (os.getpid(), caller) else None


def flush_pipeline() -> None:
    """Wait for the calling thread's pipelined tasks, before a call that would overtake them or close their client."""
    if (active := find_pipeline(is_async=False)) is not None:
        for task in active.iter_unsettled(sys.exception()):
            task.run(task.wait)


async def flush_pipeline_async() -> None:
    if (active := find_pipeline(is_async=True)) is not None:
        for task in active.iter_unsettled(sys.exception()):
            await task.run(task.wait)


def pipeline() -> Pipeline:
    """Submit the tasks of a block in batches, without waiting for each one to be stored.

    Inside `with quorate.pipeline():`, `f.submit` and `Client.submit` return at once. `async with` does the same for
    `f.asubmit` and `AsyncClient.submit`. The end of the block waits until every task is durable, also if the block
    raises an exception. The block is not atomic: each task is accepted or rejected by itself.

    A handle waits for its own submission when it first needs the task's ID. In async code, `handle.id` cannot wait, so
    call `await handle.info()` before you read it or pass the handle to another task inside the block.

    Returns:
        A context manager for one block. It affects only the thread or asyncio task that enters it.

    Raises:
        PipelineError: At the end of the block, some tasks were rejected or not confirmed. If the cluster is
            unavailable, the next submission also raises this error, so that the loop stops.
    """
    return Pipeline()
