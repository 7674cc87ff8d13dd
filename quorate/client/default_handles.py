"""The handles that the default client returns for `f.handle`, `f.asubmit` and `f.ahandle`."""

import asyncio
import os
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from quorate.api.tasks import TaskInfo
from quorate.client.aio_handle import AsyncHandle
from quorate.client.core import ClientCore
from quorate.client.handle import Handle
from quorate.client.protocol.filters import Consistency
from quorate.client.runner import Run
from quorate.client.threads import call_cancellably, follow
from quorate.conversion.converter import Converter
from quorate.errors import NotFoundError

R = TypeVar("R")
T = TypeVar("T")


class CheckedHandle(Handle[T]):
    """The handle that `f.handle` returns. Its ID may be untrusted input, so it rejects tasks of other handlers."""

    __slots__ = ()

    def _read(self, consistency: Consistency, run: Run) -> TaskInfo:
        return check_handler(super()._read(consistency, run), self._converter)

    def _call(self, operation: Callable[[ClientCore, str], Coroutine[Any, Any, R]], run: Run | None = None) -> R:
        self._read("linearizable", run or self._runner.run)  # Check the handler before the operation has an effect.
        return super()._call(operation, run)

    def _wait(self, timeout: float | None) -> TaskInfo:
        return check_handler(super()._wait(timeout), self._converter)


def check_handler(info: TaskInfo, converter: Converter | None) -> TaskInfo:
    """Return the task, or raise `NotFoundError` if it belongs to another handler than that of `converter`."""
    if converter is not None and info.handler != converter.name:
        detail = f"task {info.id!r} is not a task of the handler {converter.name!r}; use `client.task` for any task"
        raise NotFoundError(404, {"type": "urn:quorate:problem:not_found", "field": "id", "detail": detail})
    return info


class ThreadedHandle(AsyncHandle[T]):
    """The async form of a blocking handle. It works on any event loop."""

    __slots__ = ("_handle", "_source")

    def __init__(self, handle: Handle[T]) -> None:
        super().__init__(handle._runner.core, handle._id, handle.key, handle._converter)
        self._handle = handle
        self._pipelined_task = handle._pipelined_task

    async def info(self, consistency: Consistency = "linearizable") -> TaskInfo:
        return await call_cancellably(self._handle._runner, lambda run: self._handle._read(consistency, run))

    async def _call(self, operation: Callable[[ClientCore, str], Coroutine[Any, Any, R]]) -> R:
        return await call_cancellably(self._handle._runner, lambda run: self._handle._call(operation, run))

    async def _wait(self, timeout: float | None) -> TaskInfo:
        if self._handle._runner.is_simulated:  # Virtual time advances only while a caller blocks.
            return self._handle._wait(timeout)
        return check_handler(await super()._wait(timeout), self._converter)

    def _find_ended(self) -> TaskInfo | None:
        return self._handle._find_ended()

    def _discard_outcome(self) -> None:
        self._handle._discard_outcome()

    async def _confirm_failure(self, core: ClientCore, timeout_s: float | None) -> None:
        await self._handle._confirm_failure(core, timeout_s)

    def _can_wait_directly(self, _timeout_s: float | None) -> bool:
        return False  # A poll of its own would need a thread.

    def _needs_watch(self) -> bool:
        """Return whether this handle needs a new asyncio future.

        The base class asks for one if this process has none yet, or if the last one has failed or was cancelled.
        This handle's future copies the outcome of `_source`, a future of the blocking handle. It is therefore also
        outdated if the blocking handle has replaced `_source` or needs to. Finally, only its own loop can await it.
        """
        is_outdated = super()._needs_watch() or self._source is not self._handle._future or self._handle._needs_watch()
        return is_outdated or self._future.get_loop() is not asyncio.get_running_loop()

    def _watch(self) -> None:
        """Create a future on the running event loop that follows the blocking handle's future."""
        source = self._source = self._handle.future()
        self._future = follow(source)
        self._future_pid = os.getpid()  # A forked child must not use the future of its parent.
        if self._handle._runner.is_simulated:
            # A simulated cluster advances only while a caller blocks, so awaiting the future alone would never end.
            # `source.exception` serves only as a call that blocks until the task has finished.
            asyncio.get_running_loop().call_soon(source.exception)
