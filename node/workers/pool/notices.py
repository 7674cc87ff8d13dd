"""The messages that any shared worker can handle: failures to log, and outbox deliveries for their hooks.

They need a worker because only workers have imported the application, with its log handlers and its hooks.

Invariant: both queues are bounded. The peer itself logs whatever does not fit.
"""

from collections import deque

import structlog

from quorate.node.workers.pool.worker import Worker
from quorate.node.workers.protocol.messages import DELIVERIES_MAX, LogFailure
from quorate.scheduling.model.hooks import OutboxDelivery
from quorate.scheduling.model.types import trace_log_fields

FAILURES_MAX = 1_000
"""The number of failures, each with a truncated error, that may wait for a worker."""

log = structlog.get_logger("quorate.workers")


class PendingNotices:
    """The messages that wait for a shared worker."""

    def __init__(self) -> None:
        self._failures: deque[LogFailure] = deque()
        self._deliveries: deque[OutboxDelivery] = deque(maxlen=DELIVERIES_MAX)

    @property
    def has_failures(self) -> bool:
        return bool(self._failures)

    @property
    def has_deliveries(self) -> bool:
        return bool(self._deliveries)

    def add_failure(self, failure: LogFailure) -> None:
        self._failures.append(failure)
        if len(self._failures) > FAILURES_MAX:
            _log_in_peer(self._failures.popleft())

    def add_delivery(self, delivery: OutboxDelivery) -> None:
        if len(self._deliveries) == DELIVERIES_MAX:
            log.warning("outbox_hook_skipped", task=self._deliveries[0].task, hint="no worker is available to run it")
        self._deliveries.append(delivery)  # A full deque drops its oldest delivery, which the warning has named.

    def send_failures(self, worker: Worker) -> None:
        while self._failures:
            worker.send(self._failures.popleft())

    def send_deliveries(self, worker: Worker) -> None:
        while self._deliveries:
            worker.send(self._deliveries.popleft())

    def log_failures_in_peer(self) -> None:
        """Log the failures without a worker. They then reach the peer's output, but no error tracker."""
        while self._failures:
            _log_in_peer(self._failures.popleft())


def _log_in_peer(failure: LogFailure) -> None:
    error = f"{failure.error.type}: {failure.error.message}"
    fields = {"task": failure.task, "handler": failure.handler, "attempt": failure.attempt, "error": error}
    log.error("attempt_failed", **fields, **trace_log_fields(failure.trace))
