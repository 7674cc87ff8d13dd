"""Task handles for `AsyncClient`, and functions that wait for many of them."""

import asyncio
import weakref
from collections.abc import AsyncIterator, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

from quorate.client.protocol import completion_token
from quorate.client.protocol.responses import TaskInfo
from quorate.errors import ConflictError, TaskCancelledError, TaskFailedError
from quorate.scheduling.model.task import State

if TYPE_CHECKING:
    from quorate.client.aio import AsyncClient

R = TypeVar("R")


class AsyncHandle(Generic[R]):
    """A reference to a task submitted through an `AsyncClient`.

    Attributes:
        id: Task ID.
        key: Idempotency key of the submission.
    """

    __slots__ = ("__weakref__", "_batch", "_client", "_future", "id", "key")

    def __init__(self, client: "AsyncClient", task: str, key: str) -> None:
        self.id = task
        self.key = key
        self._client = client
        self._future: asyncio.Future[TaskInfo] | None = None
        self._batch: Sequence[weakref.ref[AsyncHandle[Any]]] = ()

    @property
    def token(self) -> str:
        """A text that survives this process: `client.handle(token)` gives this handle again."""
        return completion_token.encode(self.id, self.key)

    async def result(self, timeout: float | None = None) -> R:  # noqa: ASYNC109  # as in concurrent.futures
        """The result, once the task has ended.

        Raises TaskFailed, TaskCancelled, TimeoutError, or a QuorateError if no peer can say.
        """
        info = await self._wait(timeout)
        if failure := info.failure():
            raise failure
        return cast(R, info.result)

    async def exception(self, timeout: float | None = None) -> TaskFailedError | TaskCancelledError | None:  # noqa: ASYNC109
        """What `result` would raise of the task's own; None if it succeeded. Raises as `result` otherwise."""
        return (await self._wait(timeout)).failure()

    async def done(self) -> bool:
        """Whether it has ended, as the cluster says now."""
        return (await self.info()).has_ended

    async def state(self) -> State:
        """As the cluster says now."""
        return (await self.info()).state

    async def info(self) -> TaskInfo:
        """Everything the cluster tells of it now."""
        future = self._future
        if future is not None and future.done() and future.exception() is None:
            return future.result()
        return await self._client.task(self.id)

    async def placement(self) -> dict[str, Any]:
        """Which peers should run it, as `AsyncClient.placement` tells."""
        return await self._client.placement(self.id)

    async def cancel(self, reason: str = "") -> bool:
        """Whether it is cancelled now; False if it ended before."""
        try:
            await self._client.cancel(self.id, reason)
        except ConflictError:
            return False
        return True

    def future(self) -> "asyncio.Future[TaskInfo]":
        """Settled with the ended task. The first call begins to wait, for all that were submitted together."""
        if _needs_watch(self):
            watch_all([self, *(other for ref in self._batch if (other := ref()) is not None)])
            self._batch = ()
        assert self._future is not None
        return self._future

    async def _wait(self, timeout: float | None) -> TaskInfo:  # noqa: ASYNC109
        limit = asyncio.timeout(timeout)
        try:
            async with limit:
                # The future is shared, so one caller's cancellation must not affect the others.
                return await asyncio.shield(self.future())
        except TimeoutError:
            if not limit.expired():
                raise
            raise TimeoutError(f"task {self.id} did not finish within {timeout} s") from None

    def __repr__(self) -> str:
        return f"<handle of task {self.id}>"


def make_batch_handles(client: "AsyncClient", tasks: Iterable[str], keys: Iterable[str]) -> list[AsyncHandle[Any]]:
    handles = [AsyncHandle[Any](client, task, key) for task, key in zip(tasks, keys, strict=True)]
    batch = [weakref.ref(handle) for handle in handles]
    for handle in handles:
        handle._batch = batch
    return handles


def watch_all(handles: Iterable[AsyncHandle[Any]]) -> None:
    """Begin to wait for those that nobody awaits yet, one request for all of a client."""
    loop = asyncio.get_running_loop()
    for handle in handles:
        if _needs_watch(handle):
            handle._future = loop.create_future()
            handle._client.watch([(handle.id, handle._future)])


def _needs_watch(handle: AsyncHandle[Any]) -> bool:
    """Nobody waits yet, or the wait broke off: what no peer could say then, one may say now."""
    future = handle._future
    return future is None or (future.done() and (future.cancelled() or future.exception() is not None))


async def as_completed(
    handles: Iterable[AsyncHandle[R]],
    timeout: float | None = None,  # noqa: ASYNC109  # as in concurrent.futures
) -> AsyncIterator[AsyncHandle[R]]:
    """The handles in the order in which their tasks end, however they end.

    Raises TimeoutError when `timeout` seconds after the first step some have not, CannotConnect or NoQuorum when no
    peer can say.
    """
    pending = list(handles)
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


async def gather(handles: Iterable[AsyncHandle[R]], timeout: float | None = None) -> list[R]:  # noqa: ASYNC109
    """The results in the order of the handles.

    Raises as `AsyncHandle.result` for the first in that order that has none.
    """
    pending = list(handles)
    watch_all(pending)
    loop = asyncio.get_running_loop()
    deadline = None if timeout is None else loop.time() + timeout
    return [await handle.result(None if deadline is None else max(0.0, deadline - loop.time())) for handle in pending]
