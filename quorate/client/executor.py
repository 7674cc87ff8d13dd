"""A `concurrent.futures.Executor` that runs tasks on a cluster."""

import os
import threading
from collections.abc import Callable, Coroutine, Iterable, Iterator
from concurrent.futures import Executor as BaseExecutor
from concurrent.futures import Future
from concurrent.futures import wait as wait_for
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar, cast, overload

from quorate.api.tasks import TaskInfo
from quorate.client.handle import Handle, watch_all
from quorate.client.protocol.responses import task_error, task_result
from quorate.client.protocol.tasks import RequestFactory, TaskOptions, TypedHandler, build_task_request
from quorate.conversion.durations import Duration, to_seconds
from quorate.conversion.plain import ConversionError
from quorate.errors import TaskCancelledError

if TYPE_CHECKING:
    from quorate.client.sync import Client

P = ParamSpec("P")
R = TypeVar("R")


class TaskFuture(Future[R]):
    """A standard future for a task's result.

    It completes only in the process that submitted the task. A forked child can wait on `handle` instead.

    Attributes:
        handle: Handle of the task.
    """

    def __init__(self, handle: Handle[R]) -> None:
        super().__init__()
        handle._runner.prepare_future(self)
        self.handle = handle
        self._pid = os.getpid()

    def cancel(self) -> bool:
        """Cancel the task in the cluster.

        Returns:
            True if the task is now cancelled, or False if it had already succeeded or failed.
        """
        if self.done():
            return self.cancelled()
        return self.handle.cancel() and super().cancel()

    def _complete(self, awaited: "Future[TaskInfo]") -> None:
        """Copy the task's outcome to this future. A task cancelled by any client cancels the future."""
        error = awaited.exception() or task_error(awaited.result())
        if isinstance(error, TaskCancelledError):
            super().cancel()
        if not self.set_running_or_notify_cancel():
            return
        if error is not None:
            self.set_exception(error)
            return
        try:
            self.set_result(task_result(awaited.result(), self.handle._converter))
        except ConversionError as mismatch:
            self.set_exception(mismatch)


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
        self._lock = threading.Lock()
        self._open = True
        self._pending: set[TaskFuture[Any]] = set()

    @overload  # type: ignore[override]  # accepts only handlers, whereas the base class accepts any callable
    def submit(
        self, fn: TypedHandler[P, Coroutine[Any, Any, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> TaskFuture[R]: ...
    @overload
    def submit(self, fn: TypedHandler[P, R], /, *args: P.args, **kwargs: P.kwargs) -> TaskFuture[R]: ...
    @overload
    def submit(self, fn: RequestFactory[P], /, *args: P.args, **kwargs: P.kwargs) -> TaskFuture[Any]: ...
    @overload
    def submit(self, fn: str, /, *args: Any, **kwargs: Any) -> TaskFuture[Any]: ...
    def submit(self, fn: Any, /, *args: Any, **kwargs: Any) -> TaskFuture[Any]:
        """Submit a task.

        Args:
            fn: A function decorated with `@quorate.task`, or a handler name.
            *args: Positional arguments for the handler.
            **kwargs: Keyword arguments for the handler.

        Returns:
            A future for the result.

        Raises:
            TypeError: `fn` is not a handler, or the arguments do not match its signature.
            RuntimeError: The executor has been shut down.
        """
        self._check(fn)
        handle = self._client.submit(build_task_request(fn, args, kwargs, self._options))
        return self._make_futures([handle])[0]

    def map(
        self,
        fn: Any,
        *iterables: Iterable[Any],
        timeout: Duration | None = None,
        chunksize: int = 1,  # noqa: ARG002  # required by the base class
    ) -> Iterator[Any]:
        """Submit one task for each tuple of arguments. All tasks are submitted before this method returns.

        Args:
            fn: A function decorated with `@quorate.task`, or a handler name.
            *iterables: One iterable for each positional argument.
            timeout: Seconds to wait for all results, or None to wait indefinitely.
            chunksize: Ignored. The client batches submissions itself.

        Returns:
            An iterator over the results, in input order.

        Raises:
            TypeError: `fn` is not a handler, or the arguments do not match its signature.
            RuntimeError: The executor has been shut down.
        """
        timeout = to_seconds(timeout)
        self._check(fn)
        tasks = [build_task_request(fn, args, {}, self._options) for args in zip(*iterables, strict=False)]
        futures = self._make_futures(self._client._submit(tasks, is_atomic=False))
        now = self._client._runner.core.backend.now
        return _results(futures, None if timeout is None else now() + timeout, now)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Stop accepting tasks.

        Args:
            wait: Block until all submitted tasks have finished.
            cancel_futures: Cancel the tasks that have not finished.
        """
        with self._lock:
            self._open = False
            pending = _own(self._pending)
        if cancel_futures:
            for future in pending:
                future.cancel()
        if wait:
            wait_for(pending)

    def _check(self, fn: object) -> None:
        if not isinstance(fn, str) and not hasattr(fn, "request"):
            raise TypeError(f"got {fn!r}, expected a function decorated with @quorate.task or a handler name")
        if not self._open:
            raise RuntimeError("the executor has been shut down; create a new one")

    def _make_futures(self, handles: list[Handle[Any]]) -> list[TaskFuture[Any]]:
        futures = [TaskFuture(handle) for handle in handles]
        with self._lock:
            self._pending.update(futures)
        watch_all(handles)
        for future in futures:
            future.add_done_callback(self._discard)
            future.handle.future().add_done_callback(future._complete)
        return futures

    def _discard(self, future: Future[Any]) -> None:
        with self._lock:
            self._pending.discard(cast("TaskFuture[Any]", future))


def _results(futures: list[TaskFuture[Any]], deadline: float | None, now: Callable[[], float]) -> Iterator[Any]:
    try:
        for future in futures:
            yield future.result(None if deadline is None else max(0.0, deadline - now()))
    finally:
        for future in _own(futures):
            future.cancel()


def _own(futures: Iterable[TaskFuture[Any]]) -> list[TaskFuture[Any]]:
    """Exclude the futures of the parent process, which a forked child must neither cancel nor wait for."""
    pid = os.getpid()
    return [future for future in futures if future._pid == pid]
