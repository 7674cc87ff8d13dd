"""One client's side of its talk with a cluster: calls, keys, and the ends it waits for.

Law: what both clients do is done here once. A submission leaves with a key, so that every repetition is the same
submission. Used from one event loop; `prepare` alone may be called from any thread.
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
"""Tasks of a stream that are sent together."""
MAX_BATCH_SIZE = 10_000
"""Tasks that may be submitted as one."""

AnyFuture = Future[TaskInfo] | asyncio.Future[TaskInfo]


class PreparedTasks:
    """Task objects ready to be sent: each with its key, and as JSON."""

    __slots__ = ("bodies", "tasks")

    def __init__(self, tasks: list[Mapping[str, Any]]) -> None:
        self.tasks = tasks
        self.bodies = encode_tasks(tasks)

    @property
    def keys(self) -> list[str]:
        return [task["key"] for task in self.tasks]


class ClientCore:
    def __init__(self, access: ConnectionSettings, timeout_s: float, connect_s: float) -> None:
        self.transport = HttpTransport(access, timeout_s, connect_s)
        self.waiter = TaskWaiter(self.transport)
        self.sessions = SessionPool(self.transport)
        self._make_key = KeyGenerator()

    async def close(self) -> None:
        await self.sessions.close()
        await self.waiter.close()
        await self.transport.close()

    def prepare(self, tasks: Iterable[Mapping[str, Any]]) -> PreparedTasks:
        """Raises TypeError or ValueError if a task is not JSON."""
        return PreparedTasks([task if task.get("key") else {**task, "key": self._make_key()} for task in tasks])

    async def submit(self, prepared: PreparedTasks) -> list[str]:
        """All or none; the ids in order. Raises ValueError for none or more than `MANY`."""
        count = len(prepared.bodies)
        if count == 1:
            return [(await self.transport.submit(prepared.bodies[0])).id]
        if not 1 <= count <= MAX_BATCH_SIZE:
            raise ValueError(
                f"got {count} tasks, expected 1 to {MAX_BATCH_SIZE} to be submitted as one; `map` takes any number"
            )
        return [task.id for task in await self.transport.submit_all(prepared.bodies)]

    async def submit_stream(self, prepared: PreparedTasks) -> list[str]:
        """Any number, batch by batch; the first that is refused ends it, and those before it are accepted."""
        ids: list[str] = []
        named: dict[str, str] = {}
        for begun in range(0, len(prepared.tasks), STREAM_BATCH_SIZE):
            tasks = prepared.tasks[begun : begun + STREAM_BATCH_SIZE]
            bodies = prepared.bodies[begun : begun + STREAM_BATCH_SIZE]
            if named:
                bodies = encode_tasks(resolve_refs(task, named) for task in tasks)
            accepted = await self.transport.submit_lines(bodies, begun)
            named |= {task["ref"]: known for task, known in zip(tasks, accepted, strict=True) if task.get("ref")}
            ids += accepted
        return ids

    async def run(self, prepared: PreparedTasks) -> TaskInfo:
        """Submit one and wait for its end, in one request where it is quick."""
        task = await self.transport.submit(prepared.bodies[0], wait_s=LONG_POLL_S)
        while not task.has_ended:
            task = await self.transport.task(task.id, wait_s=LONG_POLL_S)
        return task

    def watch(self, futures: Sequence[tuple[str, AnyFuture]]) -> None:
        """Settle each future with the end of its task, or with why that cannot be learned.

        Nobody watches what nobody holds.
        """
        for task, future in futures:
            self.waiter.watch(task, _FutureListener(future))


class _FutureListener:
    """Settles a future, as long as somebody holds it."""

    __slots__ = ("_future",)

    def __init__(self, future: AnyFuture) -> None:
        self._future = weakref.ref(future)

    @property
    def is_active(self) -> bool:
        future = self._future()
        return future is not None and not future.done()

    def __call__(self, ended: WaitOutcome) -> None:
        future = self._future()
        if future is None or future.done():
            return
        if isinstance(ended, QuorateError):
            future.set_exception(ended)
        else:
            future.set_result(ended)
