"""The parts that are the same in the blocking and the async clients and handles."""

import os
import weakref
from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, Self, TypeVar

from quorate.api.selectors import AddressText
from quorate.api.tasks import GET, TaskInfo
from quorate.client.core import ClientCore, PreparedTasks
from quorate.client.pipelining import PendingTask
from quorate.client.protocol.settings import resolve_settings
from quorate.conversion.converter import Converter
from quorate.conversion.durations import Duration, to_seconds
from quorate.conversion.references import HasOutput
from quorate.conversion.requests import find_converter
from quorate.errors import NotFoundError
from quorate.scheduling.model.addresses import Address
from quorate.scheduling.model.hooks import Hook
from quorate.scheduling.model.task import State

R = TypeVar("R")

TIMEOUT_S = 30.0
CONNECT_TIMEOUT_S = 10.0
MIN_DIRECT_WAIT_S = 1.0
"""Shorter waits use a poll that continues in the background, so that a caller who repeats them eventually succeeds."""


def subtract_elapsed(timeout_s: float | None, elapsed_s: float) -> float | None:
    """Return what remains of a timeout. None means that there is no limit."""
    return None if timeout_s is None else max(0.0, timeout_s - elapsed_s)


class ClientBase(ABC):
    """The constructor and the properties of `Client` and `AsyncClient`."""

    _core: ClientCore

    def __init__(  # noqa: PLR0913 - one keyword argument for each setting
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        ca: str | None = None,
        cert: str | None = None,
        key: str | None = None,
        insecure_discovery: bool | None = None,
        shard: str | None = None,
        timeout: Duration = TIMEOUT_S,
        connect_timeout: Duration = CONNECT_TIMEOUT_S,
        middleware: Iterable[Hook] = (),
    ) -> None:
        self._settings = resolve_settings(
            endpoints, token=token, ca=ca, cert=cert, key=key, insecure_discovery=insecure_discovery, shard=shard
        )
        hooks = tuple(middleware)
        for hook in hooks:
            if getattr(hook, "kind", None) != "submit_middleware":
                raise TypeError(
                    f"middleware: got {hook!r}, expected a function decorated with @quorate.submit_middleware"
                )
        self._start(to_seconds(timeout), to_seconds(connect_timeout))
        self._core.middleware = hooks

    @abstractmethod
    def _start(self, timeout_s: float, connect_s: float) -> None:
        """Create `_core` and initialize the other base classes."""

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The URLs of the configured peers, followed by those of the discovered ones."""
        return self._core.transport.router.pool.endpoints

    @property
    def island(self) -> tuple[str, ...]:
        """The IDs of the peers that are cut off from the majority, according to the latest response.

        If the responding peer had no quorum, this lists the peers on its side of the network partition. Otherwise it is
        empty.
        """
        return self._core.transport.island

    def __repr__(self) -> str:
        return f"<client of {', '.join(self.endpoints)}>"


class HandleBase(HasOutput[R]):
    """The state of `Handle` and `AsyncHandle` that does not depend on how they wait."""

    __slots__ = (
        "__weakref__",
        "_address",
        "_batch",
        "_converter",
        "_ended_info",
        "_future",
        "_future_pid",
        "_id",
        "_pipelined_task",
        "key",
    )

    def __init__(self, task: str, key: str, converter: Converter | None) -> None:
        self._id = task
        self.key = key  # Only a handle from a submission has a key, so `bool(key)` identifies the task's submitter.
        self._address = ""
        """If the task was found by a key, the address that requests use instead of its ID.

        A request to an address that is repeated with the same idempotency key is recognized as a duplicate, even if a
        later run of the workflow has the unique key by then.
        """
        self._converter = converter
        self._ended_info: TaskInfo | None = None
        """The cached outcome: the task as it was when the handle saw it finish, or None until then."""
        self._future: Any = None
        """The future of the background poll for the result, once a caller has needed one."""
        self._future_pid = 0
        """The ID of the process that resolves `_future`. If it is 0 or that of a parent, a new future is needed."""
        self._batch: Sequence[weakref.ref[Any]] = ()
        """The handles that were submitted together with this one, and share its poll."""
        self._pipelined_task: PendingTask | None = None
        """The pipelined submission, until the handle has taken the task ID from it."""

    @property
    def id(self) -> str:  # type: ignore[override]  # it is read-only
        """Task ID. Any process can pass it to `client.task()` to get a handle for the same task."""
        # Inside `quorate.pipeline`, the handle exists before the cluster has assigned the ID.
        if (pending := self._pipelined_task) is not None:
            if not pending.submission.is_settled:
                self._wait_for_id(pending)
            self._id = pending.submission.require_id()
            self._pipelined_task = None
        return self._id

    def _wait_for_id(self, pending: PendingTask) -> None:
        """Wait until a pipelined task has been accepted. Only a blocking handle can do this, and overrides it."""
        raise RuntimeError(
            f"the pipelined task of {pending.request['handler']!r} has no ID yet; call `await handle.info()` "
            "first, or use the handle after the block"
        )

    @classmethod
    def _for_address(cls: Any, client: object, found: Address, converter: Converter | None) -> Any:
        """Create the handle of a task that `find` has looked up by a key."""
        handle = cls(client, found.id, "", converter)
        handle._address = AddressText(found)
        return handle

    @classmethod
    def _for_pipeline(cls: Any, client: object, pending: PendingTask) -> Any:
        """Create the handle of a pipelined task, which has no ID yet."""
        handle = cls(client, "", pending.request["key"], find_converter(pending.request))
        handle._pipelined_task = pending
        # A batch is a group of handles whose results are fetched with one poll. The list is shared, not copied, so the
        # batch also includes the handles that the pipeline adds to it later.
        handle._batch = pending.siblings
        pending.siblings.append(weakref.ref(handle))
        return handle

    @classmethod
    def _for_batch(cls: Any, client: object, tasks: Iterable[str], prepared: PreparedTasks) -> list[Any]:
        """Create the handles for a batch of submitted tasks.

        Waiting on one handle polls for all of them in one request, because a caller usually needs all the results.
        """
        pairs = zip(tasks, prepared.tasks, strict=True)
        handles = [cls(client, task, request["key"], find_converter(request)) for task, request in pairs]
        batch = [weakref.ref(handle) for handle in handles] if len(handles) > 1 else ()
        for handle in handles:
            handle._batch = batch
        return handles

    def _take_batch(self) -> list[Self]:
        """Return the handles to poll for together: this one, and the others that were submitted in the same batch.

        Handles that the application has discarded, and pipelined tasks without an ID, are left out. The handle then
        forgets its batch, so a later call returns only the handle itself.
        """
        batch = self._batch
        self._batch = ()
        # The type check drops discarded handles, whose weak references return None. It also keeps blocking and async
        # handles apart, because a pipeline can contain both.
        others = [other for reference in batch if type(other := reference()) is type(self)]
        accepted = [other for other in others if other._pipelined_task is None or other._pipelined_task.submission.id]
        return [self, *accepted]

    def _has_failure(self) -> bool:
        """Return whether the handle has seen its task fail or be cancelled."""
        return (ended := self._find_ended()) is not None and ended.state is not State.SUCCEEDED

    def _has_unconfirmed_failure(self, core: ClientCore) -> bool:
        """Return whether this handle has cached a failure, and must therefore read the task again.

        A cached failure may be outdated, because any process can retry the task. If the client is closed, the task
        cannot be read, so the failure counts as final.
        """
        return self._has_failure() and not core.transport.backend.is_closed

    def _find_details(self, core: ClientCore) -> TaskInfo | None:
        """Return the cached finished task, or None if the caller must request the task from the cluster.

        The result is None if no outcome is cached, or if the cached task is incomplete because a peer has pushed it
        without its large arguments. A closed client cannot request anything, so it returns the incomplete task.
        """
        ended = self._find_ended()
        lacks_args = ended is not None and ended.state is State.SUCCEEDED and ended.args is None
        return None if lacks_args and not core.backend.is_closed else ended

    def _discard_outcome(self) -> None:
        """Discard the cached outcome and stop using the current future, so that the next wait asks the cluster."""
        self._ended_info = None
        self._future_pid = 0

    def _refresh_cache(self, info: TaskInfo) -> TaskInfo:
        """Return `info`, which was just read from the cluster, and let it replace an outdated cached outcome."""
        if self._has_failure() and info != self._ended_info:
            # The task has been retried since its failure was cached.
            self._discard_outcome()
            self._ended_info = info if info.has_ended else None
        elif self._ended_info is not None and self._ended_info.args is None and info.has_ended:
            # The cached outcome is incomplete, because a peer has pushed it without the task's large arguments.
            self._ended_info = info
        return info

    async def _confirm_failure(self, core: ClientCore, timeout_s: float | None) -> None:
        """Read the task again, and replace the cached failure if a retry has changed it."""
        limit_s = None if timeout_s is None else max(timeout_s, MIN_DIRECT_WAIT_S)  # Even `result(0)` needs this read.
        with suppress(NotFoundError):  # A task that has left the history cannot be retried.
            async with core.backend.timeout(limit_s):
                # Prefer `_id`, which is the task's ID. The `id` of a transactional handle is that of its submission.
                task_id = self._id or self.id
                self._refresh_cache(await core.transport.call(GET, task_id))

    def _needs_watch(self) -> bool:
        """Return whether to start polling for the result: no poll has started in this process, or the last failed."""
        future = self._future
        if future is None or self._future_pid != os.getpid():
            return True
        return bool(future.done() and (future.cancelled() or future.exception() is not None))

    def _find_ended(self) -> TaskInfo | None:
        """Return the task if it is known to have finished."""
        if self._ended_info is None and self._future is not None and not self._needs_watch() and self._future.done():
            self._ended_info = self._future.result()
        return self._ended_info

    def _can_wait_directly(self, timeout_s: float | None) -> bool:
        """Return whether to wait with a request from the calling thread or task, instead of a poll in the background.

        A direct wait is cheaper, but ends with the caller's timeout. It is not used if the outcome is cached, if a
        background poll is already running, or if one poll can serve the handle's whole batch. Nor is it used for a
        timeout below `MIN_DIRECT_WAIT_S`: a loop over `result(0.001)` might never receive a response, whereas a
        background poll continues between the calls.
        """
        is_long = timeout_s is None or timeout_s >= MIN_DIRECT_WAIT_S
        return self._needs_watch() and is_long and self._ended_info is None and not self._batch

    def __repr__(self) -> str:
        task = self._id if self._pipelined_task is None else self._pipelined_task.submission.id
        return f"<handle of task {task}>" if task else f"<handle of the submission {self.key}>"
