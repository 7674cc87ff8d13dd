"""The asyncio client."""

import operator
import weakref
from collections.abc import AsyncIterator, Coroutine, Iterable, Mapping
from typing import Any, ParamSpec, Self, TypeVar, Unpack, cast, overload

from quorate.client.aio_handle import AsyncHandle, as_completed, gather
from quorate.client.base import ClientBase
from quorate.client.coordination.aio_barriers import AsyncBarrier
from quorate.client.coordination.aio_locks import AsyncElection, AsyncLock, AsyncMembership
from quorate.client.coordination.factories import CoordinationFactories
from quorate.client.coordination.grants import AsyncGrant
from quorate.client.coordination.votes import AsyncVoteHandle
from quorate.client.core import ClientCore
from quorate.client.pipelining import find_pipeline, flush_pipeline_async
from quorate.client.protocol.responses import task_result
from quorate.client.protocol.tasks import (
    FindOptions,
    RequestFactory,
    TaskOptions,
    TypedHandler,
    TypedSignal,
    TypedUpdate,
    V_contra,
    build_signal,
    build_task_request,
    build_update,
    get_converter,
    identify_handler,
)
from quorate.client.resources.root import AsyncResources
from quorate.client.transport.asyncio_backend import AsyncioBackend
from quorate.conversion.durations import Duration, to_seconds
from quorate.conversion.requests import find_converter
from quorate.scheduling.model.addresses import build_address

__all__ = ["AsyncClient", "AsyncHandle", "AsyncSubmitter", "as_completed", "gather"]

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")


class AsyncSubmitter:
    """Submits tasks with a fixed set of options, as returned by `client.options()`."""

    def __init__(self, client: "AsyncClient", options: TaskOptions) -> None:
        self._client = client
        self._options = options

    @overload
    async def submit(
        self, handler: TypedHandler[P, Coroutine[Any, Any, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncHandle[R]: ...
    @overload
    async def submit(self, handler: TypedHandler[P, R], /, *args: P.args, **kwargs: P.kwargs) -> AsyncHandle[R]: ...
    @overload
    async def submit(self, handler: str | Mapping[str, Any], /, *args: Any, **kwargs: Any) -> AsyncHandle[Any]: ...
    async def submit(self, handler: Any, /, *args: Any, **kwargs: Any) -> AsyncHandle[Any]:
        """Submit a task, and return once a majority of the voters has stored it on disk. See `Client.submit`."""
        request = build_task_request(handler, args, kwargs, self._options)
        core = self._client._core
        if (pipeline := find_pipeline(is_async=True)) is not None:
            # The pipeline reaches the client's event loop through `run`, for a coroutine function, and `call`, for a
            # plain function. This code is already on that loop, so both simply call their argument.
            pending = await pipeline.submit_async(
                core, run=lambda operation: operation(core), call=operator.call, request=request
            )
            return cast("AsyncHandle[Any]", AsyncHandle._for_pipeline(core, pending))
        return (await self._client._submit([request]))[0]

    async def signal_with_start(
        self,
        handler: RequestFactory[...] | str,
        signal: TypedSignal[V_contra] | str,
        value: V_contra,
        /,
        *args: Any,
        **kwargs: Any,
    ) -> AsyncHandle[Any]:
        """Signal a workflow, and start it first if necessary. See `Client.signal_with_start`."""
        request = build_task_request(handler, args, kwargs, self._options)
        return await self.submit(request | {"signal": build_signal(signal, value)})

    async def update_with_start(
        self,
        handler: RequestFactory[...] | str,
        update: TypedUpdate[V_contra, R] | str,
        value: V_contra,
        /,
        *args: Any,
        reply_timeout: Duration | None = None,
        **kwargs: Any,
    ) -> R:
        """Send an update, and start the workflow first if necessary. See `Client.update_with_start`."""
        request = build_task_request(handler, args, kwargs, self._options)
        handle = await self.submit(request | {"update": build_update(update, value)})
        return await handle._await_reply(update, to_seconds(reply_timeout))

    @overload
    async def run(
        self, handler: TypedHandler[P, Coroutine[Any, Any, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...
    @overload
    async def run(self, handler: TypedHandler[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...
    @overload
    async def run(self, handler: str | Mapping[str, Any], /, *args: Any, **kwargs: Any) -> Any: ...
    async def run(self, handler: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Submit a task and wait indefinitely for its result. See `Client.run`."""
        request = build_task_request(handler, args, kwargs, self._options)
        core = self._client._core
        # Inside a `quorate.pipeline()` block, first wait until its earlier submissions have been answered.
        await flush_pipeline_async()
        with core.prepare([request]) as prepared:
            submission = await core.submit_and_poll(prepared)
        return task_result(await core.fetch_result(submission), find_converter(request))

    @overload
    def map(self, handler: TypedHandler[[T], Coroutine[Any, Any, R]], items: Iterable[T], /) -> AsyncIterator[R]: ...
    @overload
    def map(self, handler: TypedHandler[[T], R], items: Iterable[T], /) -> AsyncIterator[R]: ...
    @overload
    def map(self, handler: str, items: Iterable[Any], /) -> AsyncIterator[Any]: ...
    async def map(self, handler: Any, items: Iterable[Any], /) -> AsyncIterator[Any]:
        """Run one task per item.

        All tasks are submitted when iteration starts. The submission is not atomic, so an error can leave some of them
        submitted.

        Args:
            handler: A function decorated with `@quorate.task`, or a handler name.
            items: Values to pass as the handler's only argument.

        Yields:
            The results, in input order.

        Raises:
            TaskFailedError: The task whose result is due next failed.
            TaskCancelledError: The task whose result is due next was cancelled.
        """
        # A handler that waits for tasks of its own cluster could deadlock. Reject it before anything is submitted.
        await self._client._core.deadlock_guard.check()
        tasks = (build_task_request(handler, (item,), {}, self._options) for item in items)
        for handle in await self._client._submit(tasks, is_atomic=False):
            yield await handle.result()


class AsyncClient(
    ClientBase,
    AsyncSubmitter,
    AsyncResources,
    CoordinationFactories[AsyncLock[AsyncGrant], AsyncElection, AsyncBarrier, AsyncMembership, AsyncVoteHandle],
):
    """The asyncio counterpart of `Client`. Any number of tasks on one event loop may share it.

    It takes the same arguments as `Client`, and its methods raise the same errors.
    """

    def _start(self, timeout_s: float, connect_s: float) -> None:
        backend = AsyncioBackend(self._settings)
        core = ClientCore(backend, self._settings, timeout_s, connect_s)
        # If the application discards the client without closing it, `is_abandoned` ends the background discovery of
        # peers. That task would otherwise keep the connections open for as long as the event loop runs.
        weakref.finalize(core, setattr, backend, "is_abandoned", True)
        AsyncResources.__init__(self, core)
        AsyncSubmitter.__init__(self, self, {})

    def options(self, **options: Unpack[TaskOptions]) -> AsyncSubmitter:
        """Set task options, as in `client.options(priority=5, after=[first]).submit(...)`. See `Client.options`."""
        return AsyncSubmitter(self, options)

    async def submit_many(self, tasks: Iterable[Mapping[str, Any]]) -> list[AsyncHandle[Any]]:
        """Submit several tasks. See `Client.submit_many`."""
        return await self._submit(tasks)

    @overload
    def task(self, task: str, handler: TypedHandler[..., Coroutine[Any, Any, R]]) -> AsyncHandle[R]: ...
    @overload
    def task(self, task: str, handler: TypedHandler[..., R]) -> AsyncHandle[R]: ...
    @overload
    def task(self, task: str, handler: None = None) -> AsyncHandle[Any]: ...
    def task(self, task: str, handler: Any = None) -> AsyncHandle[Any]:
        """The async form of `Client.task`."""
        return AsyncHandle(self._core, task, "", get_converter(handler))

    @overload
    async def find(
        self, handler: TypedHandler[..., Coroutine[Any, Any, R]], **keys: Unpack[FindOptions]
    ) -> AsyncHandle[R]: ...
    @overload
    async def find(self, handler: TypedHandler[..., R], **keys: Unpack[FindOptions]) -> AsyncHandle[R]: ...
    @overload
    async def find(self, handler: str | None = None, **keys: Unpack[FindOptions]) -> AsyncHandle[Any]: ...
    async def find(self, handler: Any = None, **keys: Unpack[FindOptions]) -> AsyncHandle[Any]:
        """Find a task by its idempotency key or its unique key. See `Client.find`."""
        name, converter = identify_handler(handler)
        address = build_address(name, **keys)
        await flush_pipeline_async()  # An enclosing `quorate.pipeline()` block may still be submitting the task.
        found = await self._core.find(address, name)
        return cast("AsyncHandle[Any]", AsyncHandle._for_address(self._core, found, converter))

    async def close(self) -> None:
        """Release this client's locks and close its connections.

        Calls that are in progress or start later raise `ConnectError`, or `OutcomeUnknownError` if they may have been
        applied. Submitted tasks keep running in the cluster.
        """
        try:
            await flush_pipeline_async()  # Wait for the submissions of an enclosing `quorate.pipeline()` block.
        finally:
            await self._core.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _submit(self, tasks: Iterable[Mapping[str, Any]], *, is_atomic: bool = True) -> list[AsyncHandle[Any]]:
        await flush_pipeline_async()
        with self._core.prepare(tasks) as prepared:
            ids = await self._core.submit(prepared, is_atomic=is_atomic)
        return AsyncHandle._for_batch(self._core, ids, prepared)
