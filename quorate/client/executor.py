"""A `concurrent.futures.Executor` that runs tasks on a cluster."""

import contextlib
import functools
import logging
import os
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
from concurrent.futures import Executor as BaseExecutor
from concurrent.futures import Future, InvalidStateError
from concurrent.futures import wait as wait_for
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar, overload

from quorate.api.tasks import CANCEL, TaskCancelRequest, TaskInfo
from quorate.client.handle import Handle, watch_all
from quorate.client.protocol.responses import task_result
from quorate.client.protocol.tasks import TaskOptions, TypedHandler, build_task_request
from quorate.conversion.durations import Duration, to_seconds
from quorate.errors import ConflictError, QuorateError
from quorate.scheduling.model.task import State

if TYPE_CHECKING:
    from quorate.client.sync import Client

P = ParamSpec("P")
R = TypeVar("R")


_log = logging.getLogger("quorate")


class TaskFuture(Future[R]):
    """A standard future for a task's result.

    The future is running from the start of the task's first attempt until the task ends, including between retries.
    If another client cancels the task, a pending future is cancelled and a running one gets a `TaskCancelledError`.

    It completes only in the process that submitted the task. A forked child can wait on `handle` instead.

    Attributes:
        handle: Handle of the task. Its `cancel` method also stops a running task.
    """

    def __init__(self, handle: Handle[R]) -> None:
        super().__init__()
        handle._runner.prepare_future(self)  # With a simulated cluster, this makes the future wait in virtual time.
        self.handle = handle
        self._pid = os.getpid()
        """The process that submitted the task. A forked child neither cancels this future nor waits for it."""
        self._lock = threading.RLock()
        """Lets only one thread call `set_running_or_notify_cancel`, in `_leave_pending`."""
        self._is_pending = True
        """Whether the task is not yet known to have started or ended. Only `_leave_pending` clears it."""
        self._callback_thread = 0
        """The thread that runs the callbacks in `_complete`, or 0 before then. `shutdown` must not wait for itself."""

    def running(self) -> bool:
        """Return whether the task has started and not yet ended. For a pending future, this asks the cluster."""
        if self._is_pending:
            with contextlib.suppress(QuorateError):  # The last known state is the best answer.
                self._update(self.handle.info())
        return super().running()

    def cancel(self) -> bool:
        """Cancel the task in the cluster, unless it has started.

        Returns:
            True if the task will never run. False if it is running or has finished, or if the cluster did not confirm
            the cancellation.
        """
        if self._is_pending:
            try:
                body = TaskCancelRequest(if_unstarted=True)
                self._update(self.handle._call(lambda core, task: core.transport.call(CANCEL, task, body=body)))
            except ConflictError:  # The task has started.
                self._leave_pending()
            except QuorateError as error:  # Callers such as `map` and asyncio do not expect this method to raise.
                _log.warning("could not cancel task %s: %s", self.handle.id, error)
        return self.cancelled()

    def _complete(self, awaited: "Future[TaskInfo]") -> None:
        """Resolve this future when the wait for its task has ended. `awaited` has the task or the wait's error."""
        # Resolving the future runs its callbacks. If one of them calls `shutdown`, that must not wait for this future.
        self._callback_thread = threading.get_ident()
        if (error := awaited.exception()) is None:
            self._update(awaited.result())
            return
        # If this future has been cancelled, `concurrent.futures.wait` learns of that only through this call.
        self._leave_pending()
        with contextlib.suppress(InvalidStateError):  # `cancel` or `running` may have resolved the future already.
            self.set_exception(error)

    def _update(self, info: TaskInfo) -> None:
        """Advance the future to the state of the task. Several threads may do this at the same time.

        A task that was cancelled before it started cancels the future. Any other finished task sets its result, which
        may have to be downloaded first, or its exception. `InvalidStateError` means that another thread has already
        done so.
        """
        # `attempt == 1` does not show that the handler has run, because a peer may have withdrawn its claim before
        # that. Such a claim counts as an attempt, but leaves no start time.
        has_started = info.started_at is not None or info.attempt > 1
        if info.state is State.CANCELLED and not has_started:
            super().cancel()  # Unlike `self.cancel`, this sends no request.
        if has_started or info.has_ended:
            self._leave_pending()
        if not info.has_ended or self.done():
            return
        with contextlib.suppress(InvalidStateError):
            try:
                self.set_result(task_result(self.handle._runner.load_result(info), self.handle._converter))
            except QuorateError as failure:  # The task failed, or its result has another type or cannot be downloaded.
                self.set_exception(failure)

    def _leave_pending(self) -> None:
        """Call `set_running_or_notify_cancel`, which a standard future allows only once, unless that has been done.

        It marks the future as running. If the future has been cancelled, it wakes `concurrent.futures.wait` and
        `as_completed` instead.
        """
        with self._lock:
            if self._is_pending:
                self.set_running_or_notify_cancel()
                self._is_pending = False


class Executor(BaseExecutor):
    """A `concurrent.futures.Executor` whose workers are the peers of a cluster.

    Submitted tasks are durable and keep running if this process exits. Code is never sent to the cluster, so every
    callable must be a handler that the peers have loaded.

    Args:
        client: Client to submit through. Shutting down the executor does not close it.
        options: Options for every task, as accepted by `Client.options`.
    """

    def __init__(self, client: "Client", options: TaskOptions | None = None) -> None:
        self._client = client
        self._options: TaskOptions = options or {}
        self._changed = threading.Condition()
        """Guards the three attributes below. It is notified when a call has finished submitting."""
        self._is_open = True
        self._submitting_pids: list[int] = []
        """The process ID of each call that is submitting tasks, for which `shutdown` waits.

        A count would not suffice, because a forked child inherits its parent's entries, and they never end there.
        """
        self._unfinished: dict[TaskFuture[Any], Future[None]] = {}
        """The unfinished futures, each with another that completes after its callbacks have returned."""

    @overload  # type: ignore[override]  # accepts only handlers, whereas the base class accepts any callable
    def submit(
        self, fn: TypedHandler[P, Coroutine[Any, Any, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> TaskFuture[R]: ...
    @overload
    def submit(self, fn: TypedHandler[P, R], /, *args: P.args, **kwargs: P.kwargs) -> TaskFuture[R]: ...
    @overload
    def submit(self, fn: str | functools.partial[Any], /, *args: Any, **kwargs: Any) -> TaskFuture[Any]: ...
    def submit(self, fn: Any, /, *args: Any, **kwargs: Any) -> TaskFuture[Any]:
        """Submit a task.

        Args:
            fn: A function decorated with `@quorate.task`, a `functools.partial` of one, or a handler name.
            *args: Positional arguments for the handler.
            **kwargs: Keyword arguments for the handler.

        Returns:
            A future for the result.

        Raises:
            TypeError: `fn` is not a handler, or the arguments do not match its signature.
            RuntimeError: The executor has been shut down.
        """
        with self._submitting():
            return self._make_futures([self._client.submit(self._build_request(fn, args, kwargs))])[0]

    def map(
        self,
        fn: Any,
        *iterables: Iterable[Any],
        timeout: Duration | None = None,
        chunksize: int = 1,  # noqa: ARG002  # required by the base class
    ) -> Iterator[Any]:
        """Submit one task for each tuple of arguments. All tasks are submitted before this method returns.

        Args:
            fn: A function decorated with `@quorate.task`, a `functools.partial` of one, or a handler name.
            *iterables: One iterable for each positional argument.
            timeout: Seconds from this call until the last result, or None to wait indefinitely.
            chunksize: Ignored. The client batches submissions itself.

        Returns:
            An iterator over the results, in input order. If it ends early, it cancels the tasks that have not started.

        Raises:
            TypeError: `fn` is not a handler, or the arguments do not match its signature.
            RuntimeError: The executor has been shut down.
        """
        timeout = to_seconds(timeout)
        now = self._client._runner.core.backend.now
        deadline = None if timeout is None else now() + timeout
        tasks = [self._build_request(fn, args, {}) for args in zip(*iterables, strict=False)]
        with self._submitting():
            futures = self._make_futures(self._client._submit(tasks, is_atomic=False))
        return _iter_results(deque(futures), deadline, now)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Stop accepting tasks.

        Args:
            wait: Block until all submitted tasks have finished and the callbacks of their futures have returned.
            cancel_futures: Cancel the tasks that have not started.
        """
        with self._changed:
            self._is_open = False
            # Wait until the submissions in progress have added their futures to `_unfinished`. A forked child ignores
            # the submissions and futures that it has inherited, because they finish only in the parent process.
            self._changed.wait_for(lambda: os.getpid() not in self._submitting_pids)
            unfinished = {future: self._unfinished[future] for future in _exclude_inherited(self._unfinished)}
        if cancel_futures:
            for future in unfinished:
                future.cancel()
        if wait:
            # A callback that shuts the executor down cannot wait for its own return.
            wait_for([done for future, done in unfinished.items() if future._callback_thread != threading.get_ident()])

    def _build_request(self, fn: Any, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        if isinstance(fn, functools.partial):  # `loop.run_in_executor` has no other way to pass keywords.
            return self._build_request(fn.func, (*fn.args, *args), {**fn.keywords, **kwargs})
        if not isinstance(fn, str) and not hasattr(fn, "request"):
            raise TypeError(f"got {fn!r}, expected a function decorated with @quorate.task or a handler name")
        return build_task_request(fn, args, kwargs, self._options)

    @contextlib.contextmanager
    def _submitting(self) -> Iterator[None]:
        """Make a concurrent `shutdown` wait for the block's submissions, or raise if the executor is already shut down.

        The block is recorded by process ID, so that a forked child does not wait for the submissions of its parent.
        """
        with self._changed:
            if not self._is_open:
                raise RuntimeError("the executor has been shut down; create a new one")
            self._submitting_pids.append(os.getpid())
        try:
            yield
        finally:
            with self._changed:
                self._submitting_pids.remove(os.getpid())
                self._changed.notify_all()

    def _make_futures(self, handles: list[Handle[Any]]) -> list[TaskFuture[Any]]:
        """Create the futures of submitted tasks, start polling for them, and register them for `shutdown`."""
        futures = [TaskFuture(handle) for handle in handles]
        watch_all(handles)
        for future in futures:
            # `shutdown` waits for this second future, which `_finish` resolves after the callbacks of the first one.
            finished: Future[None] = Future()
            future.handle._runner.prepare_future(finished)  # With a simulated cluster, the wait takes virtual time.
            with self._changed:
                self._unfinished[future] = finished
            future.handle.future().add_done_callback(functools.partial(self._finish, future))
        return futures

    def _finish(self, future: TaskFuture[Any], awaited: "Future[TaskInfo]") -> None:
        """Resolve a future, which runs its callbacks, and only then let `shutdown` stop waiting for it."""
        try:
            future._complete(awaited)
        finally:
            with self._changed:
                finished = self._unfinished.pop(future)
            finished.set_result(None)


def _iter_results(futures: deque[TaskFuture[Any]], deadline: float | None, now: Callable[[], float]) -> Iterator[Any]:
    """Yield the results in order. If the iteration ends early, cancel the tasks that have not started."""

    def pop_result() -> Any:
        """Wait for the first future, and then remove it, so that the iteration keeps no result that it has yielded."""
        left_s = None if deadline is None else max(0.0, deadline - now())
        result = futures[0].result(left_s)
        futures.popleft()
        return result

    try:
        while futures:
            yield pop_result()
    finally:
        for future in _exclude_inherited(futures):  # A forked child does not cancel its parent's tasks.
            future.cancel()


def _exclude_inherited(futures: Iterable[TaskFuture[Any]]) -> list[TaskFuture[Any]]:
    """Exclude the futures of the parent process, which a forked child must neither cancel nor wait for."""
    pid = os.getpid()
    return [future for future in futures if future._pid == pid]
