"""Fetch the results of separately submitted tasks in batches.

A caller that submits tasks in a loop usually asks for their results in the same order. When it asks for one, the client
also fetches those submitted after it, like a file system that reads ahead.

Invariants:
- Only successful results are kept, because a failed or cancelled task may be retried before its result is requested.
- A result is stored in the handle of its task, so it is fetched and kept only while the caller holds that handle.
"""

import weakref
from collections.abc import Iterator
from itertools import islice, takewhile

from quorate.api import tasks as tasks_api
from quorate.api.tasks import TaskInfo, WaitRequest
from quorate.client.protocol.failover import TRANSIENT_STATUSES
from quorate.client.protocol.messages import build_request
from quorate.client.protocol.responses import decode_wait_line
from quorate.client.transport.http import HttpTransport
from quorate.errors import RequestRejectedError
from quorate.scheduling.model.task import State

MIN_FOLLOWERS = 4
"""With fewer tasks to fetch, a batch request costs more than it saves."""
MIN_WINDOW = 16
MAX_WINDOW = 256


class ResultSlot:
    """A handle's place in the order of submissions."""

    __slots__ = ("__weakref__", "info", "is_requested", "next", "task", "window")

    def __init__(self, task: str) -> None:
        self.task = task
        self.next: weakref.ref[ResultSlot] | None = None
        self.window = MIN_WINDOW
        """How many later results to fetch along with this one."""
        self.is_requested = False
        self.info: TaskInfo | None = None
        """The task, if it was fetched in advance and had succeeded."""

    def followers(self) -> Iterator["ResultSlot"]:
        """Yield the slots of later submissions, up to the first whose handle was discarded."""
        reference = self.next
        while reference is not None and (slot := reference()) is not None:
            yield slot
            reference = slot.next


class ReadAhead:
    """Links the submissions of one client and fetches their results."""

    def __init__(self, transport: HttpTransport) -> None:
        self._transport = transport
        self._last: weakref.ref[ResultSlot] | None = None

    def add(self, task: str) -> ResultSlot:
        """Record a submission. Concurrent calls may lose a link, which only ends a batch early."""
        slot = ResultSlot(task)
        last, self._last = self._last, weakref.ref(slot)
        if last is not None and (previous := last()) is not None:
            previous.next = weakref.ref(slot)
        return slot

    async def fetch(self, slot: ResultSlot) -> TaskInfo | None:
        """Return the task of `slot` if a batch request shows that it has succeeded. This never waits for a task."""
        if slot.is_requested:
            return slot.info
        slot.is_requested = True
        batch = [slot, *islice(takewhile(lambda other: not other.is_requested, slot.followers()), slot.window)]
        if len(batch) <= MIN_FOLLOWERS:
            return None
        for member in batch:
            member.is_requested = True
        await self._fetch_batch(batch)
        if following := next(batch[-1].followers(), None):
            succeeded = sum(member.info is not None for member in batch)
            following.window = min(max(2 * succeeded, MIN_WINDOW), MAX_WINDOW)
        return slot.info

    async def _fetch_batch(self, batch: list[ResultSlot]) -> None:
        request = build_request(tasks_api.WAIT, body=WaitRequest(list(dict.fromkeys(slot.task for slot in batch)), 0))
        try:
            response = await self._transport.send(request)
        except RequestRejectedError as error:
            if error.status in TRANSIENT_STATUSES:
                raise
            return  # The caller may lack permission to read some of the other tasks.
        lines = map(decode_wait_line, filter(bytes.strip, response.body.split(b"\n")))
        succeeded = {line.id: line for line in lines if isinstance(line, TaskInfo) and line.state is State.SUCCEEDED}
        for slot in batch:
            slot.info = succeeded.get(slot.task)
