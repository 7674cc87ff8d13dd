"""Task handles for `AsyncClient`, and functions that wait for many of them."""

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable
from contextvars import Context, copy_context
from functools import partial
from typing import Any, Self, TypeVar, cast, overload

from quorate.api.tasks import GET, TaskInfo
from quorate.client.base import HandleBase, subtract_elapsed
from quorate.client.blobs import has_blobs, load_result
from quorate.client.core import ClientCore, FutureListener
from quorate.client.protocol.filters import Consistency
from quorate.client.protocol.responses import task_error, task_result
from quorate.client.protocol.tasks import TypedSignal, TypedUpdate, V_contra
from quorate.client.published import TypedPublished, read_value
from quorate.conversion.converter import Converter
from quorate.conversion.durations import Duration, to_seconds
from quorate.errors import TaskCancelledError, TaskFailedError
from quorate.scheduling.model.addresses import is_submission_id
from quorate.scheduling.model.published import PublishedValue
from quorate.scheduling.model.retries import RetryFrom
from quorate.scheduling.model.task import State

R = TypeVar("R")
T = TypeVar("T")


class _InfoFuture(asyncio.Future[TaskInfo]):
    """The future of a handle. The client keeps it alive while it has a callback, such as that of a waiting task."""

    def __init__(self, core: ClientCore) -> None:
        super().__init__()
        self._futures = core.futures_with_callbacks
        self._callback_count = 0
        super().add_done_callback(self._futures.discard)

    def add_done_callback(self, fn: Callable[[Self], object], /, *, context: Context | None = None) -> None:
        """Add a callback, and make the client keep this future alive until it is done or has no callback left."""
        # An empty `Context` is falsy, so `context or copy_context()` would replace it. An asyncio task that waits for
        # this future would then resume in the wrong context, and lose the context variables that it sets.
        super().add_done_callback(fn, context=copy_context() if context is None else context)
        self._callback_count += 1
        if not self.done():
            self._futures.add(self)

    def remove_done_callback(self, fn: Callable[[Self], object], /) -> int:
        """Remove a callback. Once none is left, the client no longer keeps the future alive."""
        removed = super().remove_done_callback(fn)
        self._callback_count -= removed
        if not self._callback_count:
            self._futures.discard(self)
        return removed


class AsyncHandle(HandleBase[R]):
    """A reference to a task, as returned by `await f.asubmit(...)` and by an `AsyncClient`.

    As an argument of another task, a handle stands for this task's result, and the other task waits for it.

    Attributes:
        key: Idempotency key of the submission.
    """

    __slots__ = ("_core",)

    def __init__(self, core: ClientCore, task: str, key: str, converter: Converter | None = None) -> None:
        super().__init__(task, key, converter)
        self._core = core

    async def result(self, timeout: Duration | None = None) -> R:
        """Wait for the task to finish and return its result. See `Handle.result`."""
        timeout_s = to_seconds(timeout)
        now = self._core.backend.now
        started_at = now()
        info = ended = await self._wait(timeout_s)
        if has_blobs(ended.result):  # A large result is only a reference, and must be downloaded in the remaining time.
            left_s = subtract_elapsed(timeout_s, now() - started_at)
            info = await self._call(lambda core, _: load_result(core.transport, ended, left_s))
        return cast(R, task_result(info, self._converter))

    async def exception(self, timeout: Duration | None = None) -> TaskFailedError | TaskCancelledError | None:
        """Wait for the task to finish and return its error instead of raising it. See `Handle.exception`."""
        return task_error(await self._wait(to_seconds(timeout)))

    async def done(self) -> bool:
        """Return whether the task has succeeded, failed or been cancelled."""
        return (await self.info()).has_ended

    async def state(self) -> State:
        """Return the current state of the task, fetched from the cluster."""
        return (await self.info()).state

    async def info(self, consistency: Consistency = "linearizable") -> TaskInfo:
        """Return the current details of the task. See `Handle.info`."""
        # Only a finished task is cached. A failed one is read again, because any process may have retried it since.
        cached = self._find_details(self._core)
        if cached is not None and not self._has_unconfirmed_failure(self._core):
            return cached
        # The guard reads the task, and raises an error if a handler occupies a worker to poll for the task's start.
        info = await self._call(lambda core, task: core.deadlock_guard.read(task, consistency))
        if consistency == "stale":
            return info  # A stale read may be older than the cached outcome, and must not replace it.
        return self._refresh_cache(info)

    async def cancel(self, reason: str = "", *, force: bool = False) -> bool:
        """Cancel the task. See `Handle.cancel`."""
        return await self._call(lambda core, task: core.cancel(task, reason, force))

    async def retry(self, *, from_: RetryFrom | None = None) -> "AsyncHandle[R]":
        """Retry the failed task, and return this handle. See `Handle.retry`."""
        task = await self._await_id()
        await self._call(lambda core, _: core.retry(task, from_))
        return self

    async def signal(
        self, signal: TypedSignal[V_contra] | str, value: V_contra | None = None, *, key: str = ""
    ) -> None:
        """Send a signal to the workflow. See `Client.signal`."""
        await self._call(lambda core, task: core.signal(task, signal, value, key, is_submitter=bool(self.key)))

    @overload
    async def read(
        self, published: TypedPublished[T], *, after: int | None = None, timeout: Duration | None = None
    ) -> PublishedValue[T]: ...
    @overload
    async def read(
        self, published: str, *, after: int | None = None, timeout: Duration | None = None
    ) -> PublishedValue[Any]: ...
    async def read(
        self, published: TypedPublished[T] | str, *, after: int | None = None, timeout: Duration | None = None
    ) -> PublishedValue[T]:
        """Read a value that the workflow has published, or wait until it changes. See `Handle.read`."""
        return await self._call(lambda core, task: read_value(core, task, published, after, to_seconds(timeout)))

    async def update(
        self,
        update: TypedUpdate[V_contra, T] | str,
        value: V_contra | None = None,
        *,
        key: str = "",
        timeout: Duration | None = None,
    ) -> T:
        """Send an update to the workflow, and wait for its reply. See `Client.update`."""
        return cast(T, await self._call(lambda core, task: core.update(task, update, value, key, to_seconds(timeout))))

    async def _await_reply(self, update: TypedUpdate[Any, T] | str, timeout_s: float | None) -> T:
        """Wait for the reply to the update that was sent with this handle's submission."""
        return cast(T, await self._call(lambda core, task: core.await_reply(task, update, self.key, timeout_s)))

    def future(self) -> "asyncio.Future[TaskInfo]":
        """Return a future that resolves to the task's final details. See `Handle.future`."""
        if self._needs_watch():
            watch_all(self._take_batch())
        return cast("asyncio.Future[TaskInfo]", self._future)

    async def _call(self, operation: Callable[[ClientCore, str], Coroutine[Any, Any, T]]) -> T:
        return await operation(self._core, self._address or await self._await_id())

    async def _await_id(self) -> str:
        """Return the task ID, which a pipelined or transactional submission does not have at first.

        For a task submitted in a `quorate.pipeline()` block, wait until the cluster has accepted or rejected it. For a
        transactional submission, ask the cluster which task it has become.
        """
        if (pending := self._pipelined_task) is not None and not pending.submission.is_settled:
            await pending.run(pending.wait)
        # `GET` accepts the ID of a transactional submission, but the request that polls for many tasks needs task IDs.
        if is_submission_id(self._id):
            self._id = (await self._core.transport.call(GET, self._id)).id
        return self.id

    async def _wait(self, timeout: float | None) -> TaskInfo:
        """Return the finished task, from the cache, a request of its own or a shared poll."""
        # A failure that is cached in `_ended_info` or `_future` may be outdated: any process can retry the task.
        if (self._ended_info or self._future) and self._has_unconfirmed_failure(self._core):
            await self._call(lambda core, _: self._confirm_failure(core, timeout))
        limit = asyncio.timeout(timeout)
        try:
            async with limit:
                await self._await_id()
                # The direct wait needs no timeout of its own, because `limit` applies.
                if self._can_wait_directly(timeout):
                    self._ended_info = await self._core.wait_directly(self.id, None, is_submitter=bool(self.key))
                # `wait_directly` returns None if the caller has to use the shared poll after all.
                if self._ended_info:
                    return self._ended_info
                # All callers of this handle share the future, so one caller's cancellation must not cancel it.
                # `asyncio.wait` ensures that. `asyncio.shield` would too, but in Python 3.14 it leaves its callback on
                # the future after a timeout, which would keep the client polling.
                future = self.future()
                if not future.done():
                    await asyncio.wait([future])
                return future.result()
        except TimeoutError:
            if not limit.expired():  # The error does not come from this method's timeout.
                raise
            raise TimeoutError(f"task {self._id or self.key} did not finish within {timeout} s") from None

    def _watch(self) -> None:
        """Create a future for the task's outcome. Resolve it at once if the outcome is cached, or else start polling.

        A handle with an idempotency key (`key`) counts as the task's submitter. Its future can therefore also be
        resolved by a result that a peer pushes on a channel.
        """
        task = self.id
        ended = self._find_details(self._core)
        self._future = _InfoFuture(self._core)
        self._future_pid = os.getpid()
        if ended is None:
            self._core.watch(task, FutureListener(self._future, is_submitter=bool(self.key)))
        else:
            self._future.set_result(ended)


def watch_all(handles: Iterable[AsyncHandle[Any]]) -> None:
    """Start polling for the completion of each task that is not being polled yet, with one request per client."""
    for handle in handles:
        if handle._needs_watch():
            handle._watch()


async def _start_waiting(
    handles: Iterable[AsyncHandle[R]], timeout_s: float | None
) -> tuple[list[AsyncHandle[R]], float | None]:
    """Start polling for the results of `handles`. Return the handles as a list, and the deadline for their results.

    Polling needs task IDs, so this first waits for those of pipelined and transactional submissions. That wait counts
    towards `timeout_s`.
    """
    pending = list(handles)
    async with asyncio.timeout(timeout_s) as limit:
        for handle in pending:
            await handle._await_id()
            if handle._has_unconfirmed_failure(handle._core):
                handle._discard_outcome()  # The task may have been retried since it failed.
    watch_all(pending)
    return pending, limit.when()


async def as_completed(
    handles: Iterable[AsyncHandle[R]], timeout: Duration | None = None
) -> AsyncIterator[AsyncHandle[R]]:
    """Iterate over handles in the order in which their tasks finish. See `quorate.as_completed`."""
    timeout = to_seconds(timeout)
    pending, deadline = await _start_waiting(handles, timeout)
    done: asyncio.Queue[AsyncHandle[R]] = asyncio.Queue(maxsize=len(pending) or 1)

    def on_done(handle: AsyncHandle[R], _future: object) -> None:
        done.put_nowait(handle)

    callbacks = [(handle.future(), partial(on_done, handle)) for handle in pending]
    for future, callback in callbacks:
        future.add_done_callback(callback)
    try:
        for left in range(len(pending), 0, -1):
            try:
                async with asyncio.timeout_at(deadline):
                    handle = await done.get()
            except TimeoutError:
                raise TimeoutError(f"{left} of {len(pending)} tasks did not finish within {timeout} s") from None
            handle.future().result()  # This raises an error of the wait itself, but not the failure of the task.
            yield handle
    finally:
        for future, callback in callbacks:  # The client polls for a task as long as its future has a callback.
            future.remove_done_callback(callback)


async def gather(handles: Iterable[AsyncHandle[R]], timeout: Duration | None = None) -> list[R]:
    """Wait for several tasks and return their results in order. See `quorate.gather`."""
    pending, deadline = await _start_waiting(handles, to_seconds(timeout))
    loop = asyncio.get_running_loop()
    return [await handle.result(None if deadline is None else max(0.0, deadline - loop.time())) for handle in pending]
