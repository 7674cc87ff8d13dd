"""`POST /v1/tasks/wait`: waits for many tasks on one connection and streams each one as it finishes.

Invariants:
- Every ID gets exactly one line: the finished task, its current state at the timeout, or a problem if it is unknown.
- Only IDs are buffered, so a slow reader uses little memory.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import aclosing
from functools import partial

from aiohttp import web

from quorate.api import tasks as api
from quorate.api.endpoint import NDJSON
from quorate.api.tasks import MissingTaskInfo, WaitRequest
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import invalid_field, no_such_task, too_large
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import prepare_read, route
from quorate.node.http.serialization import encode
from quorate.node.http.service import HttpService
from quorate.node.http.shards.streams import forward_wait
from quorate.scheduling.model.task import Task, TaskId

LINES_PER_BATCH = 200
"""Number of lines to process before yielding to the event loop."""
BYTES_PER_BATCH = 256 * 1024
"""A batch ends early at this size, because it stays in memory until the client has read it."""


@route(api.WAIT)
async def post_wait(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    request.timeout_s()
    body = decode(await request.json_body(), WaitRequest)
    limit = service.settings.limits.request_tasks
    if len(body.ids) > limit:
        raise too_large(
            "ids",
            (
                f"the request waits for too many tasks: got {len(body.ids):,} IDs, expected at most "
                f"{limit:,}; split them into several requests"
            ),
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
    if request.caller.is_namespace_scoped:
        for task in ids:
            found = service.peer.find(task)
            if found is not None:
                request.authorize_object(found.namespace, "ids")
    with service.waiters.reserve(len(ids)):
        headers = {**service.responses.stream_headers, "Content-Type": NDJSON, "Quorate-Index": str(index)}
        stream = TaskWaitStream(service, request, web.StreamResponse(headers=headers), has_args=True)
        return await stream.run(ids, by_shard, request.clamp_wait_s(body.wait))


class TaskWaitStream:
    """Writes each task to a response as it finishes."""

    def __init__(
        self, service: HttpService, request: HttpRequest, response: web.StreamResponse, *, has_args: bool
    ) -> None:
        self._service = service
        self._request = request
        self._response = response
        self._has_args = has_args
        self._loop = asyncio.get_running_loop()
        self._unsubscribers: list[Callable[[], None]] = []
        self._ended: list[TaskId] = []
        self._wakeup = asyncio.Event()
        self._has_expired = False

    async def run(
        self, ids: Sequence[TaskId], remote: Mapping[str, Sequence[TaskId]], wait_s: float
    ) -> web.StreamResponse:
        """Respond with the tasks of this shard, and with those in `remote`, which is keyed by shard."""
        await self._response.prepare(self._request.raw)
        relays = [asyncio.create_task(self._relay(shard, tasks, wait_s)) for shard, tasks in remote.items()]
        try:
            await self._wait(ids, wait_s)
            for relay in relays:
                await relay
        finally:
            for relay in relays:
                relay.cancel()
        await self._response.write_eof()
        return self._response

    async def _relay(self, shard: str, ids: Sequence[TaskId], wait_s: float) -> None:
        async with aclosing(forward_wait(self._service.shards.client, self._request, shard, ids, wait_s)) as parts:
            async for lines in parts:
                await self._write(lines)

    async def _wait(self, ids: Sequence[TaskId], wait_s: float) -> None:
        remaining = dict.fromkeys(ids)
        timer = self._loop.call_later(wait_s, self._expire)
        self._has_expired = wait_s <= 0
        try:
            for start in range(0, len(ids), LINES_PER_BATCH):
                if start:
                    await self._service.admission.background.yield_to_others()
                self._subscribe(ids[start : start + LINES_PER_BATCH])
            with self._service.shutdown.subscribe(self._wakeup.set):
                while remaining and not self._has_expired and not self._service.shutdown.is_set:
                    await self._wakeup.wait()
                    self._wakeup.clear()
                    await self._write_ended(remaining)
        finally:
            timer.cancel()
            for unsubscribe in self._unsubscribers:
                unsubscribe()
        await self._write_tasks(list(remaining))

    def _expire(self) -> None:
        """End the wait. The clock cannot decide this, because uvloop rounds timers and may fire them early."""
        self._has_expired = True
        self._wakeup.set()

    def _subscribe(self, ids: Sequence[TaskId]) -> None:
        """Subscribe to the completion of each unfinished task. The others have ended or do not exist."""
        peer = self._service.peer
        unfinished = peer.machine.tasks
        for task in ids:
            if task in unfinished:
                self._unsubscribers.append(peer.wait(task, partial(self._on_task_ended, task)))
            else:
                self._ended.append(task)
                self._wakeup.set()

    def _on_task_ended(self, task: TaskId, _record: Task | None) -> None:
        self._ended.append(task)
        self._wakeup.set()

    async def _write_ended(self, remaining: dict[TaskId, None]) -> None:
        while self._ended:
            ended, self._ended = self._ended, []
            for task in ended:
                remaining.pop(task, None)
            await self._service.wait_for_stacks(ended)
            await self._write_tasks(ended)

    async def _write_tasks(self, ids: Sequence[TaskId]) -> None:
        lines: list[bytes] = []
        size = 0
        for count, task in enumerate(ids, start=1):
            lines.append(self._encode_line(task))
            size += len(lines[-1])
            if len(lines) == LINES_PER_BATCH or size >= BYTES_PER_BATCH or count == len(ids):
                await self._write(lines)
                lines, size = [], 0
                if count < len(ids):
                    await self._service.admission.background.yield_to_others()

    def _encode_line(self, task: TaskId) -> bytes:
        found = self._service.peer.find(task)
        # A task can appear after the request was authorized, for example when an outbox delivers it.
        if found is None or not self._request.caller.allows("read", found.namespace):
            return _encode_missing_task(task)
        return self._service.encode_task(found, self._request, has_args=self._has_args)

    async def _write(self, lines: Sequence[bytes]) -> None:
        if lines:
            await self._response.write(b"\n".join(lines) + b"\n")


def _encode_missing_task(task: TaskId) -> bytes:
    problem = no_such_task(task)
    return encode(MissingTaskInfo(task, problem.status, problem.to_info()))
