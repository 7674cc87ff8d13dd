"""The state, submit middleware and submission logic shared by `Client` and `AsyncClient`.

Every task is sent with an idempotency key, so a retried submission never creates a second task.
"""

import asyncio
import itertools
import logging
import os
import weakref
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, InvalidStateError
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import Any

from quorate.api import tasks as tasks_api
from quorate.api.endpoint import STALE_HEADER
from quorate.api.selectors import AddressText
from quorate.api.tasks import TaskBatchInfo, TaskInfo
from quorate.api.workflows import SIGNAL
from quorate.client.blobs import load_result, send_with_blobs
from quorate.client.protocol.messages import build_request, format_seconds, namespace_of
from quorate.client.protocol.settings import ConnectionSettings
from quorate.client.protocol.tasks import TypedSignal, TypedUpdate, build_signal, encode_tasks, ensure_key, resolve_refs
from quorate.client.sender import Batch, Sender, Submission, build_submission, is_permanent
from quorate.client.sessions.session import SessionPool
from quorate.client.sessions.specs import task_owner
from quorate.client.signals import UpdateCall, send_signal
from quorate.client.transport.backend import Backend
from quorate.client.transport.deadlocks import DeadlockGuard
from quorate.client.transport.http import LONG_POLL_S, HttpTransport
from quorate.client.transport.waiter import MAX_STREAMS, CompletionListener, TaskWaiter, WaitOutcome
from quorate.conversion.uploads import PendingBlobs
from quorate.errors import (
    ConflictError,
    ConnectError,
    NotFoundError,
    OutcomeUnknownError,
    QuorateError,
    RequestRejectedError,
)
from quorate.platforms import register_at_fork
from quorate.scheduling.model.addresses import Address
from quorate.scheduling.model.hooks import Hook, apply_submit_middleware
from quorate.scheduling.model.retries import RetryFrom
from quorate.scheduling.model.shards import tag_of
from quorate.scheduling.model.task import State

PROCESS_MIDDLEWARE: list[Hook] = []
"""Runs inside each client's own middleware, including that of clients that already exist."""
MIDDLEWARE_FINDERS: list[Callable[[], Iterable[Hook]]] = []
"""Django adds a function that returns the submit middleware which the project declares."""


STREAM_BATCH_SIZE = 1_000
"""Tasks per request in a streamed submission."""
MAX_BATCH_SIZE = 10_000
"""Maximum number of tasks in an atomic submission."""
MAX_BATCH_BYTES = 4 * 1024 * 1024
"""Maximum size of an atomic submission. It matches the default size limit of a request."""
REPLICA_POLL_S = 1.0
"""How long a caller waits for a success at one replica. A longer wait would delay leaving an isolated peer."""
MAX_REPLICA_AGE_S = 0.5
"""A success is confirmed with the leader if the replica that reports it is older than this."""

AnyFuture = Future[TaskInfo] | asyncio.Future[TaskInfo]


class PreparedTasks:
    """Task requests that are ready to send: each has an idempotency key and is already encoded as JSON."""

    __slots__ = ("blobs", "bodies", "tasks")

    def __init__(self, tasks: Iterable[Mapping[str, Any]], backend: Backend) -> None:
        self.tasks = [ensure_key(task, backend.new_key) for task in tasks]
        self.blobs = PendingBlobs()
        self.bodies = encode_tasks(self.tasks, self.blobs)

    def to_submission(self) -> Submission:
        """Return the submission of a single task."""
        return Submission(self.tasks[0], self.bodies[0], blobs=self.blobs)


class ClientCore:
    """Holds a client's HTTP transport, its polls for task results and its lock sessions. Not thread-safe."""

    def __init__(self, backend: Backend, settings: ConnectionSettings, timeout_s: float, connect_s: float) -> None:
        self.middleware: tuple[Hook, ...] = ()
        self.backend = backend
        self.owner: Callable[[], str] = task_owner
        """Returns the name under which the caller owns locks and takes part in barriers."""
        self.transport = HttpTransport(backend, settings, timeout_s, connect_s)
        self._reset()
        _cores.add(self)  # A forked child resets every core in this set.

    def _reset(self) -> None:
        """Create the state that a forked child must not share with its parent."""
        self.pid = os.getpid()
        self._waiters: dict[tuple[str, bool], TaskWaiter] = {}
        """The pollers for task results, by the shard tag in the task's ID and by whether the caller is a handler."""
        self.deadlock_guard = DeadlockGuard(self.transport, self.backend.now)
        self.sender = Sender(self.transport)
        self.sessions = SessionPool(self.transport)
        self._direct_waits = 0
        """The number of callers that are in `wait_directly`."""
        self.futures_with_callbacks: set[AnyFuture] = set()
        """The unfinished futures that must complete even if the application keeps no reference to them."""

    def detect_fork(self) -> None:
        """In a forked child, start afresh without any effect on the parent's connections, sessions and locks.

        This runs automatically after `os.fork`. The blocking client also calls it before each operation, because some
        servers, such as uWSGI, fork without running Python's hooks.
        """
        if self.pid != os.getpid():
            self.sessions.disown()
            self.transport.backend.after_fork()
            self.transport.reset()
            self._reset()

    async def close(self) -> None:
        """Release the locks and close the connections. Then fail the queued submissions and the waits for tasks."""
        try:
            await self.sessions.close()
        finally:
            await self.transport.close()
            self.sender.close()
            # This comes last, so that it also fails the waits that began while the transport was closing.
            for waiter in list(self._waiters.values()):
                await waiter.close()

    def list_middleware(self) -> Sequence[Hook]:
        """Return the submit middleware, outermost first: the client's, the Django project's, and the process's.

        A hook that was passed to the client and is also declared by the Django project appears only once.
        """
        hooks = [*self.middleware]
        for find in MIDDLEWARE_FINDERS:
            hooks += [hook for hook in find() if hook not in hooks]
        return hooks + PROCESS_MIDDLEWARE

    @contextmanager
    def prepare(self, tasks: Iterable[Mapping[str, Any]]) -> Iterator[PreparedTasks]:
        """Prepare task requests, and wrap the block that submits them in the middleware. Thread-safe."""
        if not (hooks := self.list_middleware()):
            yield PreparedTasks(tasks, self.backend)
            return
        with apply_submit_middleware(hooks, tasks) as requests:
            for request in requests:
                # The middleware needs the idempotency key to identify the task if the submission ends in doubt.
                request.update(ensure_key(request, self.backend.new_key))
            yield PreparedTasks(requests, self.backend)

    @asynccontextmanager
    async def prepare_async(self, tasks: Iterable[Mapping[str, Any]]) -> AsyncIterator[PreparedTasks]:
        """Like `prepare`, for use inside one of the client's coroutines.

        The middleware is application code, which may block or use the client. It is therefore entered and exited
        through `backend.call`, which releases the lock of a blocking client meanwhile.
        """
        manager = self.prepare(tasks)
        prepared = await self.backend.call(manager.__enter__)
        try:
            yield prepared
        except BaseException as error:
            await self.backend.call(partial(manager.__exit__, type(error), error, error.__traceback__))
            raise
        await self.backend.call(partial(manager.__exit__, None, None, None))

    async def submit(self, prepared: PreparedTasks, *, is_atomic: bool) -> list[str]:
        """Submit tasks and return their IDs in order.

        With `is_atomic`, the cluster accepts all tasks or none, provided that they fit in one request
        (`MAX_BATCH_SIZE` and `MAX_BATCH_BYTES`). A larger submission is not rejected, but loses that guarantee. Like
        one without `is_atomic`, it is sent in batches, and an error can leave some of its tasks submitted.
        """
        # A single task can share a request with concurrent calls.
        if len(prepared.bodies) == 1 and is_atomic:
            # A request with "update" comes from `update_with_start`, which then waits for the reply. A handler must not
            # wait for its own cluster, so the guard raises `WaitInHandlerError` before the task is sent.
            if "update" in prepared.tasks[0]:
                await self.deadlock_guard.check()
            submission = prepared.to_submission()
            await self.sender.submit(submission, "submit")
            return [submission.id]
        return await send_with_blobs(self.transport, prepared.blobs, partial(self._submit_many, prepared, is_atomic))

    async def _submit_many(self, prepared: PreparedTasks, is_atomic: bool) -> list[str]:
        """Submit tasks in one atomic request if `is_atomic` is set and they fit, and otherwise in several batches."""
        if is_atomic and 0 < len(prepared.bodies) <= MAX_BATCH_SIZE:
            body = b'{"tasks":[' + b",".join(prepared.bodies) + b"]}"
            if len(body) <= MAX_BATCH_BYTES:
                namespace = namespace_of(prepared.tasks[0])  # It serves only to route the request.
                response = await self.transport.send(build_submission(body, namespace, wait_s=0.0))
                return [task.id for task in tasks_api.SUBMIT.decode_as(response.body, TaskBatchInfo).tasks]
        return await self._submit_stream(prepared)

    async def _submit_stream(self, prepared: PreparedTasks) -> list[str]:
        """Submit any number of tasks in batches.

        If the cluster rejects a task, raise that error. The tasks before it remain submitted.
        """
        ids: list[str] = []
        ids_by_ref: dict[str, str] = {}
        for offset in range(0, len(prepared.tasks), STREAM_BATCH_SIZE):
            tasks = prepared.tasks[offset : offset + STREAM_BATCH_SIZE]
            bodies = prepared.bodies[offset : offset + STREAM_BATCH_SIZE]
            # A task can name another by its `ref`, which the cluster resolves only within one request. References to
            # the tasks of earlier batches are therefore replaced with their IDs.
            if ids_by_ref:
                bodies = [resolve_refs(body, ids_by_ref) for body in bodies]
            positions = itertools.count(offset)  # Each submission records its index in the caller's whole input.
            batch_ids = await self._submit_by_shard(list(map(Submission, tasks, bodies, positions)))
            ids_by_ref |= {task["ref"]: id_ for task, id_ in zip(tasks, batch_ids, strict=True) if task.get("ref")}
            ids += batch_ids
        return ids

    async def _submit_by_shard(self, submissions: Sequence[Submission]) -> list[str]:
        """Submit one batch of a bulk submission, with a concurrent request for each shard, and return the task IDs."""
        router = self.transport.router
        parts = defaultdict[str, list[Submission]](list)
        # Tasks that refer to each other by `ref` stay in one request. If they belong to different shards, the peer
        # can then name both shards in its error.
        is_split = router.is_sharded and not any(submission.has_ref for submission in submissions)
        for submission in submissions:
            shard = router.shard_of(submission.namespace) if is_split else ""
            parts[shard].append(submission)

        async def send(part: list[Submission]) -> None:
            try:
                await Batch(self.transport, part, is_bulk=True).send()
            except QuorateError as error:
                for submission in part:
                    submission.settle(error)

        await self.backend.gather([partial(send, part) for part in parts.values()])
        if errors := [submission.error for submission in submissions if submission.error is not None]:
            raise min(errors, key=_rank_error)
        return [submission.id for submission in submissions]

    async def submit_and_poll(self, prepared: PreparedTasks) -> Submission:
        """Submit one task in a request that may also wait up to `LONG_POLL_S` for its result.

        Raise `WaitInHandlerError` if the caller is a handler of the same cluster, because its wait could deadlock.
        """
        await self.deadlock_guard.check()
        submission = prepared.to_submission()
        await self.sender.submit(submission, "run")
        return submission

    async def fetch_result(self, submission: Submission) -> TaskInfo:
        """Wait for the task that `client.run` has submitted, and return it with its large values downloaded.

        The task exists by now, so an error that would normally mean "nothing was submitted" is raised as
        `OutcomeUnknownError` instead.
        """
        try:
            ended = submission.ended or await self.wait(submission.id)
            return await load_result(self.transport, ended)
        except NotFoundError:  # It is a `RequestRejectedError`, but waiting again would not help.
            raise
        except (ConnectError, RequestRejectedError) as error:
            # These errors promise that nothing has happened, so a caller that retries would run the task twice.
            raise OutcomeUnknownError(
                f"task {submission.id} was submitted, but its result could not be read ({error}); pass the ID to "
                "`client.task` to wait again"
            ) from error

    async def wait_directly(self, task: str, timeout_s: float | None, *, is_submitter: bool) -> TaskInfo | None:
        """Wait for one task in the calling coroutine, which is cheaper than the background poll of `watch`.

        Normally, this makes linearizable long polls. A caller that has submitted the task (`is_submitter`) first tries
        two shortcuts: a result that a peer pushes on a channel, and a read from one replica. Other callers skip the
        shortcuts, because neither is linearizable.

        Returns:
            The finished task, or None at once if a handler is calling or too many callers are already waiting in this
            way. The caller must then use `watch`, which keeps a handler from waiting for a task of its own cluster.

        Raises:
            TimeoutError: The task did not finish in time.
        """
        if self._direct_waits >= MAX_STREAMS or self.deadlock_guard.detect_handler():
            return None
        self._direct_waits += 1
        try:
            async with self.backend.timeout(timeout_s):
                if is_submitter:
                    if pushed := await self.transport.channels.take_result(task):
                        return tasks_api.GET.decode(pushed)
                    # Without a channel, no result is pushed. Reading one replica gives the same shortcut.
                    if not self.transport.channels.is_open and (succeeded := await self._poll_replica(task)):
                        return succeeded
                return await self.wait(task)
        finally:
            self._direct_waits -= 1

    async def _poll_replica(self, task: str) -> TaskInfo | None:
        """Wait briefly for a task with a stale read, and return it only if it has certainly succeeded.

        A stale read is cheaper, because the peer answers from its own state without consulting a quorum. Otherwise,
        return None so that the caller makes a linearizable read. In particular, these answers are not trusted:

        - The task does not exist. A lagging peer may not know it yet.
        - The peer's state is not recent. The task may have been purged since.
        - The task has failed. It may have been retried since.
        - The task has `partition` options. It may have another result on the other side of a partition.
        """
        query = {"wait": format_seconds(REPLICA_POLL_S), "consistency": "stale"}
        try:
            response = await self.transport.send(build_request(tasks_api.GET, task, query=query, wait_s=REPLICA_POLL_S))
        except NotFoundError:
            return None
        except QuorateError as error:
            await self.transport.tolerate_outage(error)
            return None
        info = tasks_api.GET.decode(response.body)
        is_recent = float(response.headers.get(STALE_HEADER, "inf")) < MAX_REPLICA_AGE_S
        return info if is_recent and info.state is State.SUCCEEDED and info.partition is None else None

    async def signal(
        self, task: str, signal: TypedSignal[Any] | str, value: Any, key: str, *, is_submitter: bool = False
    ) -> TaskInfo:
        """Send a signal, and return the workflow. Log the cluster's warnings if the signal was given as a name.

        If the caller has submitted the workflow (`is_submitter`), the request also asks the peer to push the workflow's
        result. The submission asked for that too, but its channel may have been replaced while the workflow waited.
        """
        key = key or self.backend.new_key()
        info = await send_signal(self.transport, SIGNAL, task, build_signal(signal, value), key=key, watch=is_submitter)
        if isinstance(signal, str):  # The sender of a `Signal` object has not misspelled its name.
            for warning in info.warnings:
                logging.getLogger("quorate").warning("Sent a signal to task %s, but %s", info.id, warning)
        return info

    async def update(
        self, task: str, update: TypedUpdate[Any, Any] | str, value: Any, key: str, timeout_s: float | None
    ) -> Any:
        """Send an update to the workflow `task`, and wait for its reply.

        Raise `WaitInHandlerError` if the caller is a handler that runs on the same cluster, because its wait could
        leave no worker to run the workflow.
        """
        await self.deadlock_guard.check()
        key = key or self.backend.new_key()
        return await UpdateCall(self.transport, self.backend, task, update, key, timeout_s).send(value)

    async def await_reply(
        self, task: str, update: TypedUpdate[Any, Any] | str, key: str, timeout_s: float | None
    ) -> Any:
        """Wait for the reply to an update that was sent as a signal with start, under the idempotency key `key`.

        Raise `WaitInHandlerError` if the caller is a handler of the same cluster, whose wait could cause a deadlock.
        """
        await self.deadlock_guard.check()
        return await UpdateCall(self.transport, self.backend, task, update, key, timeout_s).receive()

    async def find(self, address: Address, handler: str) -> Address:
        """Return an address with the ID of its task, which must belong to `handler` unless that is ""."""
        info = await self.transport.call(tasks_api.GET, AddressText(address))
        if handler not in ("", info.handler):
            detail = f"the task with the key {address.key!r} is not a task of the handler {handler!r}"
            raise NotFoundError(404, {"type": "urn:quorate:problem:not_found", "field": "key", "detail": detail})
        return address._replace(id=info.id)

    async def cancel(self, task: str, reason: str, force: bool) -> bool:
        """Cancel a task, and return False if it has already succeeded or failed."""
        try:
            await self.transport.call(tasks_api.CANCEL, task, body=tasks_api.TaskCancelRequest(reason, force=force))
        except ConflictError:
            return False
        return True

    async def retry(self, task: str, from_: RetryFrom | None) -> TaskInfo:
        return await self.transport.call(tasks_api.RETRY, task, body=tasks_api.TaskRetryRequest(from_))

    async def wait(self, task: str) -> TaskInfo:
        """Wait indefinitely for one task to finish."""
        query = {"wait": format_seconds(LONG_POLL_S)}
        while True:
            try:
                info = await self.transport.call(tasks_api.GET, task, query=query, wait_s=LONG_POLL_S)
            except QuorateError as error:
                await self.transport.tolerate_outage(error)
                continue
            if info.has_ended:
                return info

    def watch(self, task: str, listener: CompletionListener) -> None:
        """Poll for a task in the background, and call `listener` when it has finished.

        A `TaskWaiter` does the polling. Each shard has its own, so an unreachable shard delays no other. The tag in a
        task's ID names its shard. Calls from handlers get a separate waiter, which fails instead of waiting for a task
        of the handler's own cluster, because such waits could leave no worker to run that task.
        """
        in_handler = self.deadlock_guard.detect_handler()
        key = tag_of(task), in_handler
        if key not in self._waiters:
            self._waiters[key] = TaskWaiter(self.transport, self.deadlock_guard if in_handler else None)
        self._waiters[key].watch(task, listener)


def _rank_error(error: Exception) -> int:
    """Rank the errors of a batch. The lowest is raised: an unknown outcome, else an outage, else a rejection.

    A permanent rejection tells the caller that all earlier tasks were accepted. That may be untrue if another task of
    the batch has one of the other errors, so those take precedence.
    """
    if isinstance(error, OutcomeUnknownError):
        return 0
    return 2 if is_permanent(error) else 1


_cores: weakref.WeakSet[ClientCore] = weakref.WeakSet()


def _reset_after_fork() -> None:
    for core in list(_cores):
        core.detect_fork()


register_at_fork(after_in_child=_reset_after_fork)


class AsyncResource:
    """The base class of objects whose methods call API endpoints."""

    def __init__(self, core: ClientCore) -> None:
        self._core = core
        self._transport = core.transport
        self._backend = core.backend


class FutureListener:
    """Passes a finished task to the future that is waiting for it.

    The future is weakly referenced, so the client can stop polling for the task once the caller discards the future.
    """

    __slots__ = ("_future", "is_submitter")

    def __init__(self, future: AnyFuture, *, is_submitter: bool) -> None:
        self._future = weakref.ref(future)
        self.is_submitter = is_submitter

    @property
    def is_active(self) -> bool:
        future = self._future()
        return future is not None and not future.done()

    def __call__(self, outcome: WaitOutcome) -> None:
        future = self._future()
        if future is None or future.done():
            return
        with suppress(InvalidStateError):  # another thread has just cancelled the future
            if isinstance(outcome, QuorateError):
                future.set_exception(outcome)
            else:
                future.set_result(outcome)
