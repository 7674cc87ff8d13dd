"""The state and submission logic shared by `Client` and `AsyncClient`.

Every task is sent with an idempotency key, so a retried submission never creates a second task.
"""

import asyncio
import weakref
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import Future
from typing import Any

from quorate.client.coordination.session import SessionPool
from quorate.client.protocol.responses import TaskInfo
from quorate.client.protocol.settings import ConnectionSettings
from quorate.client.protocol.tasks import KeyGenerator, encode_tasks, resolve_refs
from quorate.client.transport.http import LONG_POLL_S, HttpTransport
from quorate.client.transport.waiter import TaskWaiter, WaitOutcome
from quorate.errors import QuorateError

TIMEOUT_S = 30.0
CONNECT_TIMEOUT_S = 10.0
STREAM_BATCH_SIZE = 1_000
"""Tasks per request in a streamed submission."""
MAX_BATCH_SIZE = 10_000
"""Maximum number of tasks in an atomic submission."""

AnyFuture = Future[TaskInfo] | asyncio.Future[TaskInfo]


class PreparedTasks:
    """Task requests that have idempotency keys and have been encoded as JSON."""

    __slots__ = ("bodies", "tasks")

    def __init__(self, tasks: list[Mapping[str, Any]]) -> None:
        self.tasks = tasks
        self.bodies = encode_tasks(tasks)

    @property
    def keys(self) -> list[str]:
        return [task["key"] for task in self.tasks]


class ClientCore:
    """Owns a client's transport, task waiter and sessions. Only `prepare` may be called outside the event loop."""

    def __init__(self, settings: ConnectionSettings, timeout_s: float, connect_s: float) -> None:
        self.transport = HttpTransport(settings, timeout_s, connect_s)
        self.waiter = TaskWaiter(self.transport)
        self.sessions = SessionPool(self.transport)
        self._make_key = KeyGenerator()

    async def close(self) -> None:
        await self.sessions.close()
        await self.waiter.close()
        await self.transport.close()

    def prepare(self, tasks: Iterable[Mapping[str, Any]]) -> PreparedTasks:
        """Add missing idempotency keys and encode the tasks, raising `TypeError` or `ValueError` for non-JSON values."""
        return PreparedTasks([task if task.get("key") else {**task, "key": self._make_key()} for task in tasks])

    async def submit(self, prepared: PreparedTasks) -> list[str]:
        """Submit 1 to `MAX_BATCH_SIZE` tasks atomically and return their IDs in order."""
        count = len(prepared.bodies)
        if count == 1:
            return [(await self.transport.submit(prepared.bodies[0])).id]
        if not 1 <= count <= MAX_BATCH_SIZE:
            raise ValueError(
                f"got {count} tasks, expected 1 to {MAX_BATCH_SIZE} to be submitted as one; `map` takes any number"
            )
        return [task.id for task in await self.transport.submit_all(prepared.bodies)]

    async def submit_stream(self, prepared: PreparedTasks) -> list[str]:
        """Submit any number of tasks in batches. The first rejection is raised; earlier tasks stay accepted."""
        ids: list[str] = []
        ids_by_ref: dict[str, str] = {}
        for offset in range(0, len(prepared.tasks), STREAM_BATCH_SIZE):
            tasks = prepared.tasks[offset : offset + STREAM_BATCH_SIZE]
            bodies = prepared.bodies[offset : offset + STREAM_BATCH_SIZE]
            if ids_by_ref:
                bodies = encode_tasks(resolve_refs(task, ids_by_ref) for task in tasks)
            accepted = await self.transport.submit_lines(bodies, offset)
            ids_by_ref |= {
                task["ref"]: task_id for task, task_id in zip(tasks, accepted, strict=True) if task.get("ref")
            }
            ids += accepted
        return ids

    async def run(self, prepared: PreparedTasks) -> TaskInfo:
        """Submit one task and wait for it to finish. A short task needs only one request."""
        task = await self.transport.submit(prepared.bodies[0], wait_s=LONG_POLL_S)
        while not task.has_ended:
            task = await self.transport.task(task.id, wait_s=LONG_POLL_S)
        return task

    def watch(self, futures: Sequence[tuple[str, AnyFuture]]) -> None:
        """Resolve each future with its finished task, or with the error that ended the wait."""
        for task, future in futures:
            self.waiter.watch(task, _FutureListener(future))


class _FutureListener:
    """Resolves a future through a weak reference, so that the client stops polling for abandoned futures."""

    __slots__ = ("_future",)

    def __init__(self, future: AnyFuture) -> None:
        self._future = weakref.ref(future)

    @property
    def is_active(self) -> bool:
        future = self._future()
        return future is not None and not future.done()

    def __call__(self, outcome: WaitOutcome) -> None:
        future = self._future()
        if future is None or future.done():
            return
        if isinstance(outcome, QuorateError):
            future.set_exception(outcome)
        else:
            future.set_result(outcome)
