"""Let the single submissions of one client share requests.

A call that finds the client idle sends its own request at once, from its own thread. Calls that arrive while several
others await their acknowledgement form a queue, and a background task sends that queue as one `Batch`.

There is one such queue, called a lane, for each namespace and `Mode`. The task that sends its next batch is its
flusher. A submission is settled once its outcome is final.

Invariants:
- A blocking call waits at most `HOLD_S` for each batch ahead of it, so a slow task or a frozen peer delays no other
  call for longer.
- A batch has tasks of one namespace, so a namespace that is over its quota or unreachable delays no other.
- The pipelined tasks of a namespace are sent in order, one batch at a time.
- Every queued submission is eventually settled, also if the client is closed.
- A request that blocking calls share ends once all of them have been interrupted.
- A task is sent again, with the same idempotency key, until it is accepted, permanently rejected or out of time.
- A task that a peer may have accepted never ends with a temporary rejection or a connection error.
"""

import copy
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus
from itertools import islice
from typing import Any, Literal

from quorate.api import tasks as tasks_api
from quorate.api.endpoint import JSON, NDJSON
from quorate.api.tasks import AcceptedLineInfo, RejectedLineInfo, TaskInfo
from quorate.client.blobs import send_with_blobs
from quorate.client.protocol.failover import (
    MAX_BACKOFF_S,
    MIN_ATTEMPT_S,
    TRANSIENT_STATUSES,
    UNKNOWN_STATUSES,
    ignores_earlier_attempts,
)
from quorate.client.protocol.messages import ClientRequest, build_request, namespace_of
from quorate.client.protocol.responses import decode_submit_line, decode_wait_line, line_error
from quorate.client.transport.backend import Backend, BackgroundTask, Signal
from quorate.client.transport.http import LONG_POLL_S, REOPEN_PAUSE_S, HttpTransport
from quorate.conversion.blobs import BlobId
from quorate.errors import ConnectError, OutcomeUnknownError, QuorateError, RequestRejectedError

HOLD_S = 0.02
"""The longest that unacknowledged calls keep later calls waiting."""
MAX_UNACKNOWLEDGED = 2
"""Calls are queued once this many await their acknowledgement. With fewer, a batch costs more than it saves."""
MAX_BATCH_TASKS = 500

Mode = Literal["submit", "run", "pipeline"]
"""Whether a caller waits for the acceptance of its task, also for the result, or for neither."""


class Submission:
    """One encoded task on its way to the cluster.

    Attributes:
        position: The task's index in the caller's input, if the caller submits several tasks.
        blobs: The large arguments to upload first. Such a task does not share its request.
        has_ref: Whether the task has a `ref`, the name by which other tasks in the same request can depend on it.
        id: Task ID. It is empty until the cluster has accepted the task.
        info: The task, if the response included it.
        error: Why the task was not accepted. Until the submission is settled, this is the latest temporary rejection.
        is_in_doubt: Whether a peer may have accepted the task without saying so.
        is_settled: Whether the outcome is final.
        settled: Set when the outcome is final, if a caller is waiting.
    """

    def __init__(
        self, request: Mapping[str, Any], body: bytes, position: int | None = None, blobs: Mapping[BlobId, bytes] = {}
    ) -> None:
        self.body = body
        self.blobs = blobs
        self.namespace = namespace_of(request)
        self.has_ref = "ref" in request
        self.position = position
        self.id = ""
        self.info: TaskInfo | None = None
        self.error: Exception | None = None
        self.is_in_doubt = False
        self.is_settled = False
        self.settled: Signal | None = None

    def settle(self, error: Exception | None = None) -> None:
        """Make the outcome final, and wake the caller. `error` applies only if the task has not been accepted."""
        if self.is_settled:
            return
        self.error = None if self.id else self._choose_error(error)
        self.is_settled = True
        if self.settled is not None:
            self.settled.set()

    def _choose_error(self, error: Exception | None) -> Exception:
        """Return the error to report for a task that the cluster has not confirmed.

        `error` is the one that made the client stop sending the task, or None after a timeout or a cancellation.
        """
        if self.is_in_doubt:
            # An earlier request may have created the task. Only a peer that has looked up the idempotency key can rule
            # that out. A revoked token, for example, is rejected before that lookup.
            if isinstance(error, RequestRejectedError) and ignores_earlier_attempts(error):
                return OutcomeUnknownError(f"an earlier attempt may have succeeded; the retry was rejected: {error}")
            # A temporary rejection or a connection error would make the caller conclude that the task does not exist,
            # so such an error falls through to the `OutcomeUnknownError` at the end.
            if error is not None and (is_permanent(error) or isinstance(error, OutcomeUnknownError)):
                return copy.copy(error)
        elif error is not None:
            return copy.copy(error)  # Each caller adds its own traceback.
        elif self.error is not None:
            return self.error  # The time has run out after a temporary rejection.
        return OutcomeUnknownError(
            "the cluster did not confirm a submitted task; retrying with the same idempotency key is safe"
        )

    @property
    def size_bytes(self) -> int:
        return len(self.body) + sum(map(len, self.blobs.values()))

    @property
    def ended(self) -> TaskInfo | None:
        """The task, if the response shows that it has finished."""
        return self.info if self.info is not None and self.info.has_ended else None

    def require_id(self) -> str:
        """Return the task ID of a settled submission, or raise its error."""
        if self.error is not None:
            raise copy.copy(self.error)  # The traceback of the stored error would keep the task in a reference cycle.
        return self.id


def is_permanent(error: Exception | None) -> bool:
    """Return whether an error is a rejection that a retry would only repeat."""
    return isinstance(error, RequestRejectedError) and error.status not in TRANSIENT_STATUSES


def build_submission(body: bytes, namespace: str, wait_s: float, content_type: str = JSON) -> ClientRequest:
    """Build a submission that also waits up to `wait_s` for its tasks to finish."""
    headers = {"Prefer": f"wait={wait_s:g}"} if wait_s else {}
    return build_request(
        tasks_api.SUBMIT, body=body, content_type=content_type, headers=headers, wait_s=wait_s, namespace=namespace
    )


@dataclass
class Batch:
    """Submissions that share their requests.

    Attributes:
        transport: Sends the requests. Its timeout covers all of them together.
        submissions: Tasks of one shard, in the order in which the cluster should accept them.
        wait_s: Time for which the request also waits for the tasks to finish.
        on_answered: Called as soon as a peer has answered for every task. Results may still follow.
        is_bulk: Whether the tasks have one caller. The timeout then restarts whenever the cluster accepts some.
    """

    transport: HttpTransport
    submissions: Sequence[Submission]
    wait_s: float = 0.0
    on_answered: Callable[[], None] = lambda: None
    is_bulk: bool = False

    def __post_init__(self) -> None:
        self._has_refs = any(submission.has_ref for submission in self.submissions)

    async def send(self) -> None:
        """Send the tasks, and resend those without a final answer until the timeout. Then settle the rest as failed.

        Raises:
            QuorateError: A request failed as a whole. The caller must settle the remaining submissions.
        """
        backend = self.transport.backend
        pause_s = REOPEN_PAUSE_S
        deadline = backend.now() + self.transport.timeout_s
        pending = self.submissions
        while True:
            # A task can name an earlier one by its `ref`, which the cluster resolves only within one request. A batch
            # with refs is therefore resent in full. Idempotency keys keep its accepted tasks from being created twice.
            await self._attempt(self.submissions if self._has_refs else pending, deadline)
            has_progressed = any(submission.id for submission in pending)
            pending = [submission for submission in pending if not submission.is_settled]
            # A quota may admit a large submission only a few tasks at a time, so progress restarts the timeout.
            if has_progressed and self.is_bulk:
                deadline = backend.now() + self.transport.timeout_s
                pause_s = REOPEN_PAUSE_S
            elif any(line.status == HTTPStatus.TOO_MANY_REQUESTS for line in self._retryable):
                # Unlike a whole response, the line that rejects a task has no `Retry-After`, so use the longest pause.
                pause_s = MAX_BACKOFF_S * (1 + backend.jitter() / 2)
            if not pending or backend.now() + pause_s + MIN_ATTEMPT_S >= deadline:
                break
            await backend.sleep(pause_s)
            pause_s = min(2 * pause_s, MAX_BACKOFF_S)
        for submission in pending:
            submission.settle()

    async def _attempt(self, sent: Sequence[Submission], deadline: float) -> None:
        """Send some of the tasks in one request, and record the answer for each.

        Afterwards, the accepted and the permanently rejected tasks are settled. The others remain unsettled, so that
        `send` retries them. With `wait_s`, the response is streamed, and continues with the results of tasks as they
        finish.
        """
        self._unanswered = dict(enumerate(sent, 1))
        """The tasks of the current request that have no response line yet, by line number."""
        self._retryable: list[RejectedLineInfo] = []
        """The response lines that reject a task only for now."""
        self._running: dict[str, list[Submission]] = {}
        """The accepted submissions whose results may still follow in the response, by task ID."""
        body = b"\n".join([submission.body for submission in sent]) + b"\n"
        request = build_submission(body, sent[0].namespace, self.wait_s, NDJSON)._replace(deadline=deadline)
        response = await self.transport.send(request, is_streamed=self.wait_s > 0)
        # The transport may have retried the request after an unanswered attempt. That must be recorded before the
        # response lines are handled, because it determines which error a rejected task reports.
        for submission in sent:
            submission.is_in_doubt |= response.follows_unanswered
        if self.wait_s:
            await self.transport.read_lines(request, response, self._on_lines)
        else:
            self._on_lines([line for line in response.body.split(b"\n") if line])
        for submission in sent:
            if submission.id:  # The task was accepted, but the response has ended without its result.
                submission.settle()
        # The response ended without a line for these tasks, so the peer may have accepted them.
        for submission in self._unanswered.values():
            submission.is_in_doubt = True
        # A 429 comes from a quota or a limit, which another peer would apply too. After any other temporary rejection,
        # the retry should go to another peer.
        if any(line.status != HTTPStatus.TOO_MANY_REQUESTS for line in self._retryable):
            _, pool = self.transport.router.route(request)
            pool.mark_failed(response.endpoint)

    def _on_lines(self, lines: list[bytes]) -> None:
        """Handle a part of the response.

        The response first accepts or rejects each task, and then has the results of the tasks that finish. The decoders
        return None for a kind of line that a newer peer has added, and such a line is skipped.
        """
        for line in lines:
            if self._unanswered:
                if outcome := decode_submit_line(line):
                    self._on_outcome(outcome)
                if not self._unanswered:  # This line has answered the last task.
                    self.on_answered()
                continue
            info = decode_wait_line(line)
            if isinstance(info, TaskInfo):
                for submission in self._running.pop(info.id, ()):
                    submission.info = info
                    submission.settle()

    def _on_outcome(self, line: AcceptedLineInfo | RejectedLineInfo) -> None:
        """Record whether a task was accepted, permanently rejected, or has to be sent again.

        `line` is the peer's answer for one task, and `line.line` is the number of that task's line in the request.
        """
        submission = self._unanswered.pop(line.line, None)
        if submission is None or submission.is_settled:  # A batch with refs also resends its settled tasks.
            return
        if isinstance(line, AcceptedLineInfo):
            submission.id = line.id
            self._running.setdefault(line.id, []).append(submission)
            return
        error = line_error(line, submission.position)
        # A task can refer to an earlier task of the batch by its `ref`. If that task has to be sent again, this one may
        # have been rejected only for that reason, so even a permanent rejection is retried.
        may_depend_on_retry = self._has_refs and self._retryable
        if line.status in UNKNOWN_STATUSES:  # The cluster may have accepted the task despite the error.
            submission.is_in_doubt = True
        elif is_permanent(error) and not may_depend_on_retry:
            submission.settle(error)
            return
        submission.error = error
        self._retryable.append(line)


class _Lane:
    """The submissions that may share a request, because they have the same namespace and mode."""

    def __init__(self, namespace: str, mode: Mode, backend: Backend) -> None:
        self.key = namespace, mode
        self.is_ordered = mode == "pipeline"
        """Whether a batch must wait until the previous one is settled, so that no task overtakes another."""
        self.wait_s = LONG_POLL_S if mode == "run" else 0.0
        """How long a request of this lane also waits for the results of its tasks."""
        self.queue: OrderedDict[Submission, None] = OrderedDict()
        """The unsent submissions, in order. It needs no limit, because a caller blocks or has a bounded pipeline."""
        self.flusher: BackgroundTask | None = None
        """The background task that will send the next batch."""
        self.in_flight: dict[BackgroundTask, list[Submission]] = {}
        """The batches that are being sent, by their background task."""
        self.unacknowledged: set[Submission] = set()
        """The submissions that have been sent and not answered, and that therefore keep later ones queued."""
        self.held_until = 0.0
        """When `unacknowledged` stops delaying the queue, unless the lane is ordered."""
        self.flusher_wakeup = backend.signal()
        """Wakes the flusher when `unacknowledged` shrinks."""

    def is_busy(self, now: float) -> bool:
        """Return whether a new submission must be queued, because earlier ones have not been answered yet.

        In a pipeline, one unanswered task is enough, which keeps the tasks in order. In other lanes, it takes
        `MAX_UNACKNOWLEDGED` of them, and they count only until `held_until`. After that time, this method clears
        `unacknowledged`, so that a slow request does not delay other callers.
        """
        if self.is_ordered:
            return bool(self.unacknowledged)
        if now >= self.held_until:
            self.unacknowledged.clear()
        return len(self.unacknowledged) >= MAX_UNACKNOWLEDGED

    def take_batch(self) -> list[Submission]:
        """Remove and return as many of the oldest queued tasks as can share a request. The first one always fits."""
        batch = list[Submission]()
        size_bytes = 0
        for submission in islice(self.queue, MAX_BATCH_TASKS):
            size_bytes += len(submission.body) + 1  # Each task is followed by a newline.
            # A peer treats a larger request as a stream, and serves only a limited number of streams at once.
            is_too_large = size_bytes > tasks_api.SHORT_STREAM_BYTES
            if batch and (is_too_large or _goes_alone(batch[0]) or _goes_alone(submission)):
                break
            batch.append(submission)
        for submission in batch:
            del self.queue[submission]
        return batch

    def fail_queue(self, reason: str) -> None:
        for submission in list(self.queue):
            self.withdraw(submission, reason)

    def withdraw(self, submission: Submission, reason: str = "its caller was interrupted") -> None:
        """Fail a task unless it has been sent."""
        if submission in self.queue:
            del self.queue[submission]
            submission.settle(ConnectError(f"the task was not sent, because {reason}"))


def _goes_alone(submission: Submission) -> bool:
    """Return whether a task needs a request of its own.

    That is so if it has blobs to upload first, or a `ref`. A ref is a name that is valid within one request, so the
    tasks of other callers in a shared request could refer to it by accident.
    """
    return submission.has_ref or bool(submission.blobs)


class Sender:
    """Sends the single submissions of one client. Not thread-safe."""

    def __init__(self, transport: HttpTransport) -> None:
        self._transport = transport
        self._backend = transport.backend
        self._lanes: dict[tuple[str, Mode], _Lane] = {}
        self._force_batching_until = 0.0
        """Until this time, a call is queued even if its lane is idle.

        The callers of a batch return together and tend to submit again together. The first of them would otherwise find
        the lane idle, and send a request for its task alone.
        """

    async def submit(self, submission: Submission, mode: Mode) -> None:
        """Return once the cluster has accepted a task, or raise its error.

        If the task's lane is idle, the caller sends the task in a request of its own. Otherwise, the task joins the
        lane's next batch. In the mode `run`, the request may also wait up to `LONG_POLL_S` for the result.
        """
        if submission.blobs:  # An upload can take long, and must not delay other calls.
            await self._send_alone(submission, LONG_POLL_S if mode == "run" else 0.0)
            return
        lane = self._find_lane(submission, mode)
        now = self._backend.now()
        # For a moment after a batch, even an idle lane batches, because those callers tend to submit again together.
        should_batch = now < self._force_batching_until or lane.queue or lane.is_busy(now)
        # Batching needs a background task. A closed client has none, and `can_delegate` is false for a caller that
        # cannot safely wait for one, such as a signal handler.
        if should_batch and not self._backend.is_closed and self._backend.can_delegate():
            await self._send_in_batch(lane, submission)
            return
        # This request counts towards making the lane busy, so that concurrent callers start to form a batch.
        lane.unacknowledged.add(submission)
        lane.held_until = now + HOLD_S
        try:
            await self._send_alone(submission, lane.wait_s)
        finally:
            self._acknowledge(lane, (submission,))

    async def _send_in_batch(self, lane: _Lane, submission: Submission) -> None:
        """Queue a task for the lane's next batch, and wait for its outcome."""
        try:
            self._start_flusher(lane, submission)
            await self.wait(submission)
        except BaseException:
            lane.withdraw(submission)
            submission.settle()
            # A request whose callers have all given up would otherwise be retried, and create their tasks much later.
            for task, batch in list(lane.in_flight.items()):
                if all(other.is_settled for other in batch):
                    task.cancel()
            raise
        submission.require_id()  # This raises the submission's error if the task was not accepted.

    def enqueue(self, submission: Submission) -> None:
        """Send a pipelined task in the background."""
        self._start_flusher(self._find_lane(submission, "pipeline"), submission)

    def withdraw(self, submission: Submission) -> None:
        """Fail a pipelined task unless it has been sent."""
        if (lane := self._lanes.get((submission.namespace, "pipeline"))) is not None:
            lane.withdraw(submission)

    async def wait(self, submission: Submission) -> None:
        """Wait until a queued submission is settled."""
        if not submission.is_settled:
            submission.settled = submission.settled or self._backend.signal()
            await submission.settled.wait()

    def close(self) -> None:
        """Settle the queued submissions, after the background tasks have been cancelled."""
        lanes = self._lanes
        self._lanes = {}
        for lane in lanes.values():
            lane.fail_queue("the client was closed")

    def _find_lane(self, submission: Submission, mode: Mode) -> _Lane:
        key = submission.namespace, mode
        return self._lanes.get(key) or self._lanes.setdefault(key, _Lane(*key, self._backend))

    def _start_flusher(self, lane: _Lane, *added: Submission) -> None:
        """Queue the `added` submissions, and make sure that a flusher will send the queue."""
        for submission in added:
            lane.queue[submission] = None
        if lane.queue and lane.flusher is None:
            flusher = lane.flusher = self._backend.spawn(partial(self._flush, lane))
            self._backend.on_task_done(flusher, partial(self._on_flusher_done, lane, flusher))

    def _on_flusher_done(self, lane: _Lane, flusher: BackgroundTask) -> None:
        """Fail the queue if its flusher was cancelled before it took a batch.

        A shutdown handler that cancels `asyncio.all_tasks()` would otherwise leave the callers waiting forever.
        """
        # `_flush` replaces `lane.flusher` when it takes a batch. In a closed client, `close` fails the queue instead.
        if lane.flusher is flusher and not self._backend.is_closed:
            lane.flusher = None
            lane.fail_queue("the client's background task was cancelled")

    def _acknowledge(self, lane: _Lane, batch: Sequence[Submission]) -> None:
        """Record that some submissions no longer delay their lane, because they were answered or have failed.

        This wakes the lane's flusher, or discards the lane if it has become idle. It may be called twice for one batch.
        """
        lane.unacknowledged.difference_update(batch)
        # The callers of a batch tend to submit again together, so the first of them must not be sent alone.
        if len(batch) > 1 and not lane.is_ordered:
            self._force_batching_until = self._backend.now() + HOLD_S
        if lane.flusher is not None:
            lane.flusher_wakeup.set()
        # A late answer may find that its lane was already discarded, and that a new lane has the same key.
        elif not lane.unacknowledged and self._lanes.get(lane.key) is lane:
            del self._lanes[lane.key]

    async def _flush(self, lane: _Lane) -> None:
        """Send the next batch of a lane as soon as it is its turn, and settle all its submissions.

        The background task that runs this is the lane's flusher only until it has taken its batch. An ordered lane
        has the tasks of `quorate.pipeline` blocks, whose callers do not wait for each submission. There, the flusher
        waits for the previous batch without a time limit, and if its own batch fails for any reason other than a
        permanent rejection, all queued tasks fail too.
        """
        while lane.is_busy(now := self._backend.now()):
            lane.flusher_wakeup.clear()
            hold_s = None if lane.is_ordered else lane.held_until - now
            if not await self._backend.wait(lane.flusher_wakeup, hold_s):
                lane.unacknowledged.clear()  # A slow request must not delay the queue for more than `HOLD_S`.
        this_task = lane.flusher
        lane.flusher = None
        assert this_task is not None
        batch = lane.take_batch()
        lane.in_flight[this_task] = batch
        lane.unacknowledged.update(batch)
        lane.held_until = self._backend.now() + HOLD_S
        self._start_flusher(lane)  # A new flusher takes the rest of the queue.
        try:
            await self._send(lane, batch)
        except Exception as error:  # noqa: BLE001 - the callers raise it
            for submission in batch:
                submission.settle(error)
        finally:
            del lane.in_flight[this_task]
            for submission in batch:
                # Only a cancellation leaves a submission unsettled here, and its request may have been sent. These two
                # lines do not change the outcome of a settled one.
                submission.is_in_doubt = True
                submission.settle()
            # Temporary errors are retried until the timeout, so one that remains means that the time has run out, or
            # that the request was cancelled.
            has_timed_out = any(submission.error and not is_permanent(submission.error) for submission in batch)
            if lane.is_ordered and has_timed_out:  # Later tasks must not overtake these.
                lane.fail_queue("the cluster did not accept the tasks before it in time")
            self._acknowledge(lane, batch)

    async def _send(self, lane: _Lane, batch: list[Submission]) -> None:
        """Send a batch in one request, and fall back to a request for each task if that is permanently rejected.

        A batch of one task is always sent as a single submission. Errors other than a permanent rejection are raised,
        and `_flush` settles the remaining tasks with them.
        """
        if len(batch) > 1:
            # Acknowledging sends nothing: it only lets the lane send its next batch. An unordered lane may do so once a
            # peer has answered for every task. An ordered lane (a pipeline) must also wait for the retries, or later
            # tasks would overtake them, so only `_flush` acknowledges its batch.
            acknowledge = (lambda: None) if lane.is_ordered else partial(self._acknowledge, lane, batch)
            try:
                await Batch(self._transport, batch, lane.wait_s, acknowledge, is_bulk=lane.is_ordered).send()
            except QuorateError as error:
                # A proxy, for example, may reject a request whose tasks it would accept one at a time.
                if not is_permanent(error):
                    raise
        # If the shared request has succeeded, all its tasks are settled, and the loop below sends nothing.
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
            else:
                submission.settle()

    async def _send_alone(self, submission: Submission, wait_s: float) -> None:
        """Send one task in a request of its own, which also waits up to `wait_s` for the result."""
        send = partial(self._transport.send, build_submission(submission.body, submission.namespace, wait_s))
        if submission.blobs:
            response = await send_with_blobs(self._transport, submission.blobs, send)
        else:
            response = await send()
        submission.info = tasks_api.SUBMIT.decode(response.body)
        submission.id = submission.info.id
