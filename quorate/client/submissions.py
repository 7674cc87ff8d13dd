"""Send tasks in one NDJSON request, in which each task has an outcome of its own.

Invariants:
- A task is sent again, with the same idempotency key, until it is accepted, permanently rejected or out of time.
- A task that a peer may have accepted never ends with a temporary rejection or a connection error.
"""

import copy
from collections.abc import Callable, Mapping, Sequence
from http import HTTPStatus
from typing import Any

from quorate.api import tasks as tasks_api
from quorate.api.endpoint import JSON, NDJSON
from quorate.api.tasks import AcceptedLineInfo, RejectedLineInfo, TaskInfo
from quorate.client.protocol.failover import MAX_BACKOFF_S, MIN_ATTEMPT_S, TRANSIENT_STATUSES, UNKNOWN_STATUSES
from quorate.client.protocol.messages import ClientRequest, ClientResponse, measure_transfer, namespace_of
from quorate.client.protocol.responses import decode_submit_line, decode_wait_line, line_error
from quorate.client.transport.backend import Signal
from quorate.client.transport.http import REOPEN_PAUSE_S, HttpTransport
from quorate.conversion.blobs import BlobId
from quorate.errors import OutcomeUnknownError, RequestRejectedError


class Submission:
    """One encoded task on its way to the cluster.

    Attributes:
        position: The task's index in the caller's input, if the caller submits several tasks.
        blobs: The large arguments to upload first. Such a task does not share its request.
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
        self.is_in_doubt = self.is_settled = False
        self.settled: Signal | None = None

    def settle(self, error: Exception | None = None) -> None:
        """Make the outcome final, and wake the caller. `error` applies only if the task has not been accepted."""
        if self.is_settled:
            return
        if self.id:
            self.error = None
        elif isinstance(error, OutcomeUnknownError) or (error and (is_permanent(error) or not self.is_in_doubt)):
            self.error = copy.copy(error)  # Each caller adds its own traceback.
        elif self.is_in_doubt or self.error is None:
            self.error = OutcomeUnknownError(
                "the cluster did not confirm a submitted task; retrying with the same idempotency key is safe"
            )
        self.is_settled = True
        if self.settled is not None:
            self.settled.set()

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
            raise self.error
        return self.id


def is_permanent(error: Exception | None) -> bool:
    """Return whether an error is a rejection that a retry would only repeat."""
    return isinstance(error, RequestRejectedError) and error.status not in TRANSIENT_STATUSES


def build_submission(body: bytes, namespace: str, wait_s: float, content_type: str = JSON) -> ClientRequest:
    """Build a submission that also waits up to `wait_s` for its tasks to finish."""
    submit, headers = tasks_api.SUBMIT, {"Prefer": f"wait={wait_s:g}"} if wait_s else {}
    return ClientRequest(
        submit.method,
        submit.path,
        submit.retry,
        body=body,
        content_type=content_type,
        headers=headers,
        wait_s=wait_s,
        namespace=namespace,
        transfer_bytes=measure_transfer(body),
    )


class Batch:
    """Submissions that share their requests.

    Args:
        transport: Sends the requests. Its timeout covers all of them together.
        submissions: Tasks of one shard, in the order in which the cluster should accept them.
        wait_s: Time for which the request also waits for the tasks to finish.
        on_answered: Called as soon as a peer has answered for every task. Results may still follow.
    """

    def __init__(
        self,
        transport: HttpTransport,
        submissions: Sequence[Submission],
        wait_s: float = 0.0,
        on_answered: Callable[[], None] = lambda: None,
    ) -> None:
        self._transport = transport
        self._submissions = submissions
        self._wait_s = wait_s
        self._on_answered = on_answered
        self._has_refs = any(submission.has_ref for submission in submissions)
        self._unanswered: dict[int, Submission] = {}
        """The tasks of the current request that have no response line yet, by line number."""
        self._retryable: list[RejectedLineInfo] = []
        self._running: dict[str, list[Submission]] = {}

    async def send(self) -> None:
        """Settle every submission.

        Raises:
            QuorateError: A request failed as a whole. The caller must settle the remaining submissions.
        """
        backend, pause_s = self._transport.backend, REOPEN_PAUSE_S
        deadline = backend.now() + self._transport.timeout_s
        pending = self._submissions
        while True:
            # A line may refer to an earlier one by name, so such a batch is always sent in full.
            await self._attempt(self._submissions if self._has_refs else pending, deadline)
            pending = [submission for submission in pending if not submission.is_settled]
            if any(line.status == HTTPStatus.TOO_MANY_REQUESTS for line in self._retryable):
                pause_s = MAX_BACKOFF_S * (1 + backend.jitter() / 2)  # A line has no `Retry-After` header.
            if not pending or backend.now() + pause_s + MIN_ATTEMPT_S >= deadline:
                break
            await backend.sleep(pause_s)
            pause_s = min(2 * pause_s, MAX_BACKOFF_S)
        for submission in pending:
            submission.settle()

    async def _attempt(self, sent: Sequence[Submission], deadline: float) -> None:
        self._unanswered, self._retryable, self._running = dict(enumerate(sent, 1)), [], {}
        body = b"\n".join([submission.body for submission in sent]) + b"\n"
        request = build_submission(body, sent[0].namespace, self._wait_s, NDJSON)._replace(deadline=deadline)
        response = await self._exchange(request)
        for submission in sent:
            submission.is_in_doubt |= response.follows_unanswered
            if submission.id:
                submission.settle()
        for submission in self._unanswered.values():
            submission.is_in_doubt = True
        if any(line.status != HTTPStatus.TOO_MANY_REQUESTS for line in self._retryable):
            self._transport.router.route(request)[1].mark_failed(response.endpoint)

    async def _exchange(self, request: ClientRequest) -> ClientResponse:
        if self._wait_s:
            return await self._transport.long_poll(request, self._on_lines)
        response = await self._transport.send(request)
        self._on_lines([line for line in response.body.split(b"\n") if line])
        return response

    def _on_lines(self, lines: list[bytes]) -> None:
        for line in lines:
            if self._unanswered:
                self._on_outcome(decode_submit_line(line))
                if not self._unanswered:
                    self._on_answered()
            elif isinstance(info := decode_wait_line(line), TaskInfo):
                for submission in self._running.pop(info.id, ()):
                    submission.info = info
                    submission.settle()

    def _on_outcome(self, line: AcceptedLineInfo | RejectedLineInfo) -> None:
        submission = self._unanswered.pop(line.line, None)
        if submission is None or submission.is_settled:
            return
        if isinstance(line, AcceptedLineInfo):
            submission.id = line.id
            self._running.setdefault(line.id, []).append(submission)
            return
        error = line_error(line, submission.position)
        if line.status in UNKNOWN_STATUSES:
            submission.is_in_doubt = True
        # A task may have been rejected only because it depends on an earlier line that must be retried.
        elif is_permanent(error) and not (self._has_refs and self._retryable):
            submission.settle(error)
            return
        submission.error = error
        self._retryable.append(line)
