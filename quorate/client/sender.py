"""Let the single submissions of one client share requests.

A call that finds the client idle sends its own request at once, from its own thread. Calls that arrive while several
others await their acknowledgement form a queue, and a background task sends that queue as one `Batch`.

Invariants:
- A blocking call waits at most `HOLD_S` for each batch ahead of it, so a slow task or a frozen peer delays no other
  call for longer.
- A batch has tasks of one namespace, so a namespace that is over its quota or unreachable delays no other.
- The pipelined tasks of a namespace are sent in order, one batch at a time.
- Every queued submission is eventually settled, also if the client is closed.
"""

from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Literal

from quorate.api import tasks as tasks_api
from quorate.client.blobs import send_with_blobs
from quorate.client.submissions import Batch, Submission, build_submission, is_permanent
from quorate.client.transport.backend import Backend
from quorate.client.transport.http import LONG_POLL_S, HttpTransport
from quorate.errors import ConnectError, QuorateError

HOLD_S = 0.02
"""The longest that unacknowledged calls keep later calls waiting."""
MAX_UNACKNOWLEDGED = 2
"""Calls are queued once this many await their acknowledgement. With fewer, a batch costs more than it saves."""
MAX_BATCH_TASKS = 500

Mode = Literal["submit", "run", "pipeline"]


class _Lane:
    """The submissions that may share a request, because they have the same namespace and mode."""

    def __init__(self, namespace: str, mode: Mode, backend: Backend) -> None:
        self.key = namespace, mode
        self.is_ordered = mode == "pipeline"
        self.wait_s = LONG_POLL_S if mode == "run" else 0.0
        self.queue: deque[Submission] = deque()
        """Its length is limited by the number of blocked callers, or by the bounds of their pipelines."""
        self.has_flusher = False
        self.unacknowledged: set[Submission] = set()
        self.held_until = 0.0
        self.acknowledged = backend.signal()

    def is_busy(self, now: float) -> bool:
        if self.is_ordered:
            return bool(self.unacknowledged)
        if now >= self.held_until:
            self.unacknowledged.clear()
        return len(self.unacknowledged) >= MAX_UNACKNOWLEDGED

    def take_batch(self) -> list[Submission]:
        """Remove the next tasks from the queue."""
        queue = self.queue
        batch = [queue.popleft()]
        size_bytes = len(batch[0].body) + 1
        while queue and len(batch) < MAX_BATCH_TASKS and not (_goes_alone(batch[0]) or _goes_alone(queue[0])):
            size_bytes += len(queue[0].body) + 1
            if size_bytes > tasks_api.SHORT_STREAM_BYTES:
                break
            batch.append(queue.popleft())
        return batch

    def fail_queue(self, reason: str) -> None:
        while self.queue:
            self.queue.popleft().settle(ConnectError(f"the task was not sent, because {reason}"))


def _goes_alone(submission: Submission) -> bool:
    """Return whether a task has a `ref`, to which no other task may refer, or blobs to upload first."""
    return submission.has_ref or bool(submission.blobs)


class Sender:
    """Sends the single submissions of one client. Not thread-safe."""

    def __init__(self, transport: HttpTransport) -> None:
        self._transport = transport
        self._backend = transport.backend
        self._lanes: dict[tuple[str, Mode], _Lane] = {}
        self._shared_until = 0.0
        """The callers of a batch tend to return together, so until this time the first of them does not go alone."""

    async def submit(self, submission: Submission, mode: Mode) -> None:
        """Return once the cluster has accepted a task, or raise its error. In the mode `run`, also poll for it once."""
        if submission.blobs:  # An upload can take long, and must not delay other calls.
            await self._send_alone(submission, LONG_POLL_S if mode == "run" else 0.0)
            return
        lane, now = self._find_lane(submission, mode), self._backend.now()
        is_alone = now >= self._shared_until and not lane.queue and not lane.is_busy(now)
        if is_alone or self._backend.is_closed or not self._backend.can_delegate():
            lane.unacknowledged.add(submission)
            lane.held_until = now + HOLD_S
            try:
                await self._send_alone(submission, lane.wait_s)
            finally:
                self._acknowledge(lane, (submission,))
            return
        try:
            self._enqueue(lane, submission)
            await self.wait(submission)
        except BaseException:
            with suppress(ValueError):  # The task of an interrupted call is withdrawn unless it has been sent.
                lane.queue.remove(submission)
            raise
        submission.require_id()

    async def enqueue(self, submission: Submission) -> None:
        """Send a pipelined task in the background."""
        self._enqueue(self._find_lane(submission, "pipeline"), submission)

    async def wait(self, submission: Submission) -> None:
        """Wait until a queued submission is settled."""
        if not submission.is_settled:
            submission.settled = submission.settled or self._backend.signal()
            await submission.settled.wait()

    def close(self) -> None:
        """Settle the queued submissions, after the background tasks have been cancelled."""
        lanes, self._lanes = self._lanes, {}
        for lane in lanes.values():
            lane.fail_queue("the client was closed")

    def _find_lane(self, submission: Submission, mode: Mode) -> _Lane:
        key = submission.namespace, mode
        return self._lanes.get(key) or self._lanes.setdefault(key, _Lane(*key, self._backend))

    def _enqueue(self, lane: _Lane, submission: Submission) -> None:
        lane.queue.append(submission)
        self._start_flusher(lane)

    def _start_flusher(self, lane: _Lane) -> None:
        if lane.queue and not lane.has_flusher:
            self._backend.spawn(partial(self._flush, lane))
            lane.has_flusher = True

    def _acknowledge(self, lane: _Lane, batch: Sequence[Submission]) -> None:
        lane.unacknowledged.difference_update(batch)
        if len(batch) > 1 and not lane.is_ordered:
            self._shared_until = self._backend.now() + HOLD_S
        if lane.has_flusher:
            lane.acknowledged.set()
        elif not lane.unacknowledged and self._lanes.get(lane.key) is lane:
            del self._lanes[lane.key]

    async def _flush(self, lane: _Lane) -> None:
        """Send the next batch of a lane as soon as it is its turn."""
        while lane.is_busy(now := self._backend.now()):
            lane.acknowledged.clear()
            try:
                async with self._backend.timeout(None if lane.is_ordered else lane.held_until - now):
                    await lane.acknowledged.wait()
            except TimeoutError:
                lane.unacknowledged.clear()
        lane.has_flusher = False
        batch = lane.take_batch() if lane.queue else []
        lane.unacknowledged.update(batch)
        lane.held_until = self._backend.now() + HOLD_S
        self._start_flusher(lane)
        try:
            await self._send(lane, batch)
        except Exception as error:  # noqa: BLE001 - the callers raise it
            for submission in batch:
                submission.settle(error)
        finally:
            for submission in batch:
                submission.is_in_doubt = True  # Only a cancellation leaves a submission unsettled.
                submission.settle()
            if lane.is_ordered and any(task.error and not is_permanent(task.error) for task in batch):
                lane.fail_queue("the cluster did not accept the tasks before it in time")
            self._acknowledge(lane, batch)

    async def _send(self, lane: _Lane, batch: list[Submission]) -> None:
        if len(batch) > 1:
            acknowledge = (lambda: None) if lane.is_ordered else partial(self._acknowledge, lane, batch)
            try:
                await Batch(self._transport, batch, lane.wait_s, acknowledge).send()
            except QuorateError as error:
                # A proxy, for example, may reject a request whose tasks it would accept one at a time.
                if not is_permanent(error):
                    raise
        wait_s = lane.wait_s if len(batch) == 1 else 0.0  # Waiting for one result would delay the following tasks.
        for submission in batch:
            if submission.is_settled:
                continue
            try:
                await self._send_alone(submission, wait_s)
            except QuorateError as error:
                if not is_permanent(error):
                    raise
                submission.settle(error)
            submission.settle()

    async def _send_alone(self, submission: Submission, wait_s: float) -> None:
        send = partial(self._transport.send, build_submission(submission.body, submission.namespace, wait_s))
        response = await (send_with_blobs(self._transport, submission.blobs, send) if submission.blobs else send())
        submission.info = tasks_api.SUBMIT.decode(response.body)
        submission.id = submission.info.id
