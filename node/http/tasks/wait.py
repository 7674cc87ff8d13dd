"""`POST /v1/tasks/wait`: waits for many tasks on one connection and streams each one as it finishes.

Invariants:
- Every ID gets exactly one line: the finished task, its current state at the timeout, or a problem if it is unknown.
- Only IDs are buffered, so a slow reader uses little memory.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from functools import partial

from aiohttp import web

from quorate.api import tasks as api
from quorate.api.endpoint import NDJSON
from quorate.api.tasks import MissingTaskInfo, WaitRequest
from quorate.node.admission.errors import invalid_field, no_such_task, too_large
from quorate.node.http.cross_shard.streams import forward_wait
from quorate.node.http.gateway import Wakeup
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import prepare_read, route
from quorate.node.http.serialization import encode
from quorate.node.http.service import HttpService
from quorate.scheduling.model.task import Task, TaskId

LINES_PER_BATCH = 200
"""Number of lines to process before yielding to the event loop."""
BYTES_PER_BATCH = 256 * 1024
"""A batch ends early at this size, because it stays in memory until the client has read it."""


@route(api.WAIT)
async def post_wait(service: HttpService, request: HttpRequest, body: WaitRequest) -> web.StreamResponse:
    limit = service.settings.limits.request_tasks
    if len(body.ids) > limit:
        raise too_large(
            "ids",
            f"the request waits for too many tasks: got {len(body.ids):,} IDs, expected at most "
            f"{limit:,}; split them into several requests",
        )
    ids = [TaskId(task) for task in body.ids]
    if len(set(ids)) < len(ids):
        raise invalid_field("ids", "the list contains a duplicate task ID; remove it")
    by_shard: dict[str, list[TaskId]] = {}
    if service.shards.enabled and not request.is_forwarded:
        for task in ids:
            by_shard.setdefault(service.shards.shard_of_id(task), []).append(task)
        ids = by_shard.pop(service.shards.local, [])
    index = await prepare_read(service, request)
    await service.wait_for_staged_tasks(request, ids)
    if request.caller.is_namespace_scoped:
        for found in filter(None, map(service.peer.find, ids)):
            request.authorize_object(found.namespace, "ids")
    with service.waiters.reserve(len(ids)):
        stream = TaskWaitStream(service, request, service.responses.stream(NDJSON, index), has_args=True)
        return await stream.run(ids, by_shard, request.clamp_wait_s(body.wait))


@dataclass
class TaskWaitStream:
    """Writes each task to a response as it finishes."""

    service: HttpService
    request: HttpRequest
    response: web.StreamResponse
    has_args: bool
    _ended: list[TaskId] = field(default_factory=list)
    _wakeup: Wakeup = field(default_factory=Wakeup)

    async def run(
        self, ids: Sequence[TaskId], remote: Mapping[str, Sequence[TaskId]], wait_s: float
    ) -> web.StreamResponse:
        """Respond with the tasks of this shard, and with those in `remote`, which is keyed by shard."""
        await self.response.prepare(self.request.raw)
        relays = [asyncio.create_task(self._relay(shard, tasks, wait_s)) for shard, tasks in remote.items()]
        try:
            await self._wait(ids, wait_s)
            for relay in relays:
                await relay
        finally:
            for relay in relays:
                relay.cancel()
        await self.response.write_eof()
        return self.response

    async def _relay(self, shard: str, ids: Sequence[TaskId], wait_s: float) -> None:
        async with aclosing(forward_wait(self.service.shards.client, self.request, shard, ids, wait_s)) as parts:
            async for lines in parts:
                await self._write(lines)

    async def _wait(self, ids: Sequence[TaskId], wait_s: float) -> None:
        peer = self.service.peer
        remaining = dict.fromkeys(ids)
        unsubscribers: list[Callable[[], None]] = []
        with self.service.waiters.time_limit(wait_s, self._wakeup.expire):
            try:
                for count, task in enumerate(ids):
                    if count and not count % LINES_PER_BATCH:
                        await self.service.admission.background.yield_to_others()
                    if task in peer.machine.tasks:
                        unsubscribers.append(peer.wait(task, partial(self._on_task_ended, task)))
                    else:  # The task has ended or does not exist.
                        self._on_task_ended(task, None)
                while remaining and wait_s > 0 and not self._wakeup.has_expired:
                    await self._wakeup.consume()
                    ended = self._ended
                    self._ended = []
                    for task in ended:
                        remaining.pop(task, None)
                    await self.service.wait_for_stacks(ended)
                    await self._write_tasks(ended)
            finally:
                for unsubscribe in unsubscribers:
                    unsubscribe()
        await self._write_tasks(list(remaining))

    def _on_task_ended(self, task: TaskId, _record: Task | None) -> None:
        self._ended.append(task)
        self._wakeup.set()

    async def _write_tasks(self, ids: Sequence[TaskId]) -> None:
        lines: list[bytes] = []
        size = 0
        for count, task in enumerate(ids, start=1):
            lines.append(self._encode_line(task))
            size += len(lines[-1])
            if len(lines) == LINES_PER_BATCH or size >= BYTES_PER_BATCH or count == len(ids):
                await self._write(lines)
                lines = []
                size = 0
                if count < len(ids):
                    await self.service.admission.background.yield_to_others()

    def _encode_line(self, task: TaskId) -> bytes:
        found = self.service.peer.find(task)
        # A task can appear after the request was authorized, for example when an outbox delivers it.
        if found is None or not self.request.caller.allows("read", found.namespace):
            problem = no_such_task(task)
            return encode(MissingTaskInfo(task, problem.status, problem.to_info()))
        return encode(self.service.render_task(self.request, found, has_args=self.has_args))

    async def _write(self, lines: Sequence[bytes]) -> None:
        if lines:
            await self.response.write(b"\n".join(lines) + b"\n")
