"""Task handles for `AsyncClient`, and functions that wait for many of them."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from typing import Any, TypeVar, cast

from quorate.api import tasks as tasks_api
from quorate.api.explain import PLACEMENT, PlacementInfo
from quorate.api.tasks import TaskInfo
from quorate.client.base import HandleBase
from quorate.client.blobs import load_result
from quorate.client.core import ClientCore, FutureListener
from quorate.client.protocol.filters import Consistency
from quorate.client.protocol.responses import task_error, task_result
from quorate.client.protocol.tasks import TypedSignal, V_contra
from quorate.conversion.converter import Converter
from quorate.conversion.durations import Duration, to_seconds
from quorate.errors import ConflictError, TaskCancelledError, TaskFailedError
from quorate.scheduling.model.task import State

R = TypeVar("R")


class AsyncHandle(HandleBase[R]):
    """A reference to a task, as returned by `await f.asubmit(...)` and by an `AsyncClient`.

    As an argument of another task, a handle stands for this task's result, and the other task waits for it.

    Attributes:
        key: Idempotency key of the submission.
    """

    __slots__ = ("_core", "_future")

    def __init__(self, core: ClientCore, task: str, key: str, converter: Converter | None = None) -> None:
        super().__init__(task, key, converter)
        self._core = core
        self._future: asyncio.Future[TaskInfo] | None = None

    async def result(self, timeout: Duration | None = None) -> R:  # noqa: ASYNC109  # as in concurrent.futures
        """Wait for the task to finish and return its result. See `Handle.result`."""
        return cast(R, task_result(await self._load_result(await self._wait(to_seconds(timeout))), self._converter))

    async def exception(self, timeout: Duration | None = None) -> TaskFailedError | TaskCancelledError | None:  # noqa: ASYNC109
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
        future = self._future
        if future is not None and future.done() and future.exception() is None:
            return future.result()
        return await self._core.deadlock_guard.read(await self._await_id(), consistency)

    async def placement(self) -> PlacementInfo:
        """Return the peers that can run the task, with their scores, and the reasons why the others cannot."""
        return await self._core.transport.call(PLACEMENT, await self._await_id())

    async def cancel(self, reason: str = "", *, force: bool = False) -> bool:
        """Cancel the task. See `Handle.cancel`."""
        task, body = await self._await_id(), tasks_api.TaskCancelRequest(reason, force=force)
        try:
            await self._core.transport.call(tasks_api.CANCEL, task, body=body, key=self._core.backend.new_key())
        except ConflictError:
            return False
        return True

    async def signal(
        self, signal: TypedSignal[V_contra] | str, value: V_contra | None = None, *, key: str = ""
    ) -> None:
        """Send a signal to the workflow. See `Client.signal`."""
        await self._core.signal(await self._await_id(), signal, value, key)

    def future(self) -> "asyncio.Future[TaskInfo]":
        """Return a future that resolves to the task's final details. See `Handle.future`."""
        if self._needs_watch():
            watch_all(self._take_batch())
        assert self._future is not None
        return self._future

    async def _await_id(self) -> str:
        if (pending := self._pending) is not None and not pending.submission.is_settled:
            await pending.run(pending.wait)
        return self.id

    async def _wait(self, timeout: float | None) -> TaskInfo:  # noqa: ASYNC109
        limit = asyncio.timeout(timeout)
        try:
            async with limit:
                await self._await_id()
                if self._can_wait_directly(timeout) and self._needs_watch():
                    await self._wait_directly()
                # The future is shared, so one caller's cancellation must not affect the others.
                return await asyncio.shield(self.future())
        except TimeoutError:
            if not limit.expired():
                raise
            raise TimeoutError(f"task {self._id or self.key} did not finish within {timeout} s") from None

    async def _load_result(self, info: TaskInfo) -> TaskInfo:
        return await load_result(self._core.transport, info)

    async def _wait_directly(self) -> None:
        info = await self._core.wait_directly(self.id, None, is_own=bool(self.key))
        if info is not None and self._needs_watch():
            self._future, self._pid = asyncio.get_running_loop().create_future(), self._core.pid
            self._future.set_result(info)

    def _needs_watch(self) -> bool:
        """Return whether to start polling for the result: no poll has started in this process, or the last failed."""
        future = self._future
        if future is None or self._pid != self._core.pid:
            return True
        return future.done() and (future.cancelled() or future.exception() is not None)

    def _watch(self) -> None:
        task = self.id
        self._future, self._pid = asyncio.get_running_loop().create_future(), self._core.pid
        self._core.watch(task, FutureListener(self._future))


def watch_all(handles: Iterable[AsyncHandle[Any]]) -> None:
    """Start polling for the completion of each task that is not being polled yet, with one request per client."""
    for handle in handles:
        if handle._needs_watch():
            handle._watch()


async def as_completed(
    handles: Iterable[AsyncHandle[R]],
    timeout: Duration | None = None,  # noqa: ASYNC109  # as in concurrent.futures
) -> AsyncIterator[AsyncHandle[R]]:
    """Iterate over handles in the order in which their tasks finish. See `quorate.as_completed`."""
    timeout = to_seconds(timeout)
    pending = list(handles)
    for handle in pending:
        await handle._await_id()
    watch_all(pending)
    done: asyncio.Queue[AsyncHandle[R]] = asyncio.Queue(maxsize=len(pending) or 1)
    for handle in pending:
        handle.future().add_done_callback(lambda _, handle=handle: done.put_nowait(handle))  # type: ignore[misc]
    loop = asyncio.get_running_loop()
    deadline = None if timeout is None else loop.time() + timeout
    for seen in range(len(pending)):
        try:
            async with asyncio.timeout_at(deadline):
                handle = await done.get()
        except TimeoutError:
            raise TimeoutError(
                f"{len(pending) - seen} of {len(pending)} tasks did not finish within {timeout} s"
            ) from None
        handle.future().result()
        yield handle


async def gather(handles: Iterable[AsyncHandle[R]], timeout: Duration | None = None) -> list[R]:  # noqa: ASYNC109
    """Wait for several tasks and return their results in order. See `quorate.gather`."""
    timeout = to_seconds(timeout)
    pending = list(handles)
    for handle in pending:
        await handle._await_id()
    watch_all(pending)
    loop = asyncio.get_running_loop()
    deadline = None if timeout is None else loop.time() + timeout
    return [await handle.result(None if deadline is None else max(0.0, deadline - loop.time())) for handle in pending]
