"""Fetch the results of separately submitted tasks before the caller asks for them.

A caller that submits tasks in a loop usually asks for their results in the same order. When it asks for one, the client
also fetches those submitted after it, like a file system that reads ahead.

A caller that keeps asking for each result straight after the submission is making remote calls. While those calls are
quick, the client asks for the result in the submission itself, which saves the second request.

Invariants:
- Only successful results are kept, because a failed or cancelled task may be retried before its result is requested.
- A batch contains tasks of one shard only, so an unreachable shard cannot delay the results of another.
- A result is stored in the handle of its task, so it is fetched and kept only while the caller holds that handle.
"""

import weakref
from collections.abc import Awaitable, Callable, Iterator, Mapping
from itertools import islice, takewhile
from typing import Any, NamedTuple

from quorate.api import tasks as tasks_api
from quorate.api.tasks import TaskInfo, WaitRequest
from quorate.client.protocol.failover import TRANSIENT_STATUSES
from quorate.client.protocol.messages import build_request, namespace_of
from quorate.client.protocol.responses import decode_wait_line
from quorate.client.transport.http import HttpTransport
from quorate.errors import RequestRejectedError
from quorate.scheduling.model.shards import tag_of
from quorate.scheduling.model.task import State

MIN_BATCH_SIZE = 5
"""With fewer tasks to fetch, a batch request costs more than it saves."""
MIN_WINDOW = 16
MAX_WINDOW = 256
CALL_STREAK = 3
"""After this many quick calls of one handler in a row, the next submission also waits for its result."""
QUICK_CALL_S = 0.02
"""The longest call that counts as quick. A wrong prediction delays one submission by at most this long."""
MAX_CALL_GAP_S = 0.001
"""A caller that takes longer to ask for the result is doing other work while the task runs."""


class Call(NamedTuple):
    """A submission that may turn out to be a remote call."""

    target: tuple[object, object]
    """The handler and the namespace."""
    streak: int
    """The number of quick calls of the same target that directly preceded this one."""
    sent_at: float
    accepted_at: float


class ResultSlot:
    """A handle's position in the order of submissions, and its result if that was fetched in advance."""

    __slots__ = ("__weakref__", "call", "info", "is_requested", "next", "task", "window")

    def __init__(self, task: str, call: Call) -> None:
        self.task = task
        self.call = call
        self.next: weakref.ref[ResultSlot] | None = None
        self.window = MIN_WINDOW
        """How many later results to fetch along with this one."""
        self.is_requested = False
        self.info: TaskInfo | None = None
        """The task, if it was fetched in advance and had succeeded."""

    def later_slots(self) -> Iterator["ResultSlot"]:
        """Yield the slots of later submissions, up to the first whose handle was discarded."""
        reference = self.next
        while reference is not None and (slot := reference()) is not None:
            yield slot
            reference = slot.next


class ReadAhead:
    """Sends the single submissions of one client and fetches their results. Not thread-safe."""

    def __init__(self, transport: HttpTransport) -> None:
        self._transport = transport
        self._last: dict[str, weakref.ref[ResultSlot]] = {}
        """The latest submission to each shard, by tag."""
        self._quick_call: Call | None = None
        """The previous submission, if it was a quick call."""

    async def submit(self, request: Mapping[str, Any], body: bytes) -> ResultSlot:
        """Submit one task, given as a request and its encoding, and return the slot for its handle."""
        namespace = namespace_of(request)
        now, target = self._transport.backend.now, (request.get("handler"), namespace)
        previous, self._quick_call = self._quick_call, None
        streak = previous.streak + 1 if previous is not None and previous.target == target else 0
        sent_at, is_call = now(), streak >= CALL_STREAK
        headers = {"Prefer": f"wait={QUICK_CALL_S}"} if is_call else {}
        info = await self._transport.call(tasks_api.SUBMIT, body=body, headers=headers, namespace=namespace)
        slot = ResultSlot(info.id, Call(target, streak, sent_at, now()))
        if is_call and info.state is State.SUCCEEDED:
            slot.info, slot.is_requested = info, True
        tag = tag_of(info.id)
        if tag in self._last and (last := self._last[tag]()) is not None:
            last.next = weakref.ref(slot)
        self._last[tag] = weakref.ref(slot)
        return slot

    async def result(self, slot: ResultSlot, wait: Callable[[str], Awaitable[TaskInfo]]) -> TaskInfo:
        """Return the finished task of `slot`. Call `wait` with its ID if it cannot be fetched in advance."""
        now, call = self._transport.backend.now, slot.call
        is_immediate = now() - call.accepted_at < MAX_CALL_GAP_S
        info = await self._fetch(slot) or await wait(slot.task)
        if is_immediate and now() - call.sent_at < QUICK_CALL_S and info.state is State.SUCCEEDED:
            self._quick_call = call
        return info

    async def _fetch(self, slot: ResultSlot) -> TaskInfo | None:
        """Return the task of `slot` if it is known to have succeeded, or if a batch request shows that it has."""
        if slot.is_requested:
            return slot.info
        slot.is_requested = True
        batch = [slot, *islice(takewhile(lambda other: not other.is_requested, slot.later_slots()), slot.window)]
        if len(batch) < MIN_BATCH_SIZE:
            return None
        for member in batch:
            member.is_requested = True
        await self._fetch_batch(batch)
        if next_slot := next(batch[-1].later_slots(), None):
            succeeded = sum(member.info is not None for member in batch)
            next_slot.window = min(max(2 * succeeded, MIN_WINDOW), MAX_WINDOW)
        return slot.info

    async def _fetch_batch(self, batch: list[ResultSlot]) -> None:
        body = WaitRequest(list(dict.fromkeys(slot.task for slot in batch)), 0)
        request = build_request(tasks_api.WAIT, body=body, identifier=batch[0].task)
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
