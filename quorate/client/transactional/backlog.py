"""What an operator sees of the undelivered submissions, and can do with them. None of it needs the cluster."""

from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime
from typing import TYPE_CHECKING

import msgspec

from quorate.client.transactional.relay import Relay, read_clock_ms
from quorate.client.transactional.table import SubmissionTable

if TYPE_CHECKING:
    from prometheus_client.core import Metric


class SubmissionInfo(msgspec.Struct, frozen=True):
    """A transactional submission that has not been delivered.

    Attributes:
        id: Submission ID.
        state: `pending` while a relay keeps trying, or `rejected`.
        handler: Handler name. For a signal, it may be empty.
        target: The ID of the workflow that receives a signal, or an empty string for a task.
        created_at: When the application made the call.
        attempts: Number of failed deliveries.
        error: Why the latest delivery failed, or an empty string.
    """

    id: str
    state: str
    handler: str
    target: str
    created_at: datetime
    attempts: int
    error: str


class Backlog:
    """The undelivered transactional submissions of an application. It is also a collector for `prometheus_client`.

    Every method blocks while it queries the database.
    """

    def __init__(self, find_relay: Callable[[], Relay | None]) -> None:
        self._find_relay = find_relay

    def list(self) -> Iterator[SubmissionInfo]:
        """List the pending and the rejected submissions.

        Yields:
            The submissions, oldest first.
        """
        if (relay := self._find_relay()) is None:
            return
        for row in _find_table(relay).list_undelivered():
            created_at = datetime.fromtimestamp(row.created_ms / 1000, UTC)
            error = str(row.to_error()) if row.error else ""
            yield SubmissionInfo(row.id, row.state, row.handler, row.target, created_at, row.attempts, error)

    def retry(self, submission_id: str) -> bool:
        """Make a rejected submission pending again, and ask the relay to deliver it as soon as possible.

        Args:
            submission_id: Submission ID.

        Returns:
            False if no rejected submission has this ID.
        """
        relay = self._find_relay()
        # The table of submissions is reached through the relay, so there is nothing to retry until a relay is set up.
        if relay is None or not _find_table(relay).retry(submission_id):
            return False
        relay.hurry(relay.find_runner())
        return True

    def discard(self, submission_id: str) -> bool:
        """Delete a pending or rejected submission.

        Args:
            submission_id: Submission ID.

        Returns:
            False if no such submission has this ID, or if a relay is sending it.
        """
        relay = self._find_relay()
        return relay is not None and _find_table(relay).discard(submission_id)

    def render_metrics(self) -> bytes:
        """Return the metrics in the text format of Prometheus."""
        from prometheus_client import CollectorRegistry, generate_latest

        registry = CollectorRegistry()
        registry.register(self)
        return generate_latest(registry)

    def describe(self) -> Iterable["Metric"]:
        """Return no metrics, so that registering the collector does not query the database."""
        return ()

    def collect(self) -> Iterable["Metric"]:
        """Return the current metrics. `prometheus_client` calls this for each scrape."""
        from prometheus_client.core import GaugeMetricFamily

        counts = {"pending": 0, "rejected": 0}
        age_ms = 0
        if (relay := self._find_relay()) is not None:
            for state, (count, oldest_ms) in _find_table(relay).summarize().items():
                counts[state] = count
                if state == "pending":
                    age_ms = max(0, read_clock_ms(relay.find_runner()) - oldest_ms)
        by_state = GaugeMetricFamily(
            "quorate_transactional_submissions",
            "Transactional submissions that have not been delivered.",
            labels=["state"],
        )
        for state, count in counts.items():
            by_state.add_metric([state], count)
        oldest = GaugeMetricFamily(
            "quorate_oldest_transactional_submission_seconds",
            "Age of the oldest pending submission, or 0.",
            age_ms / 1000,
        )
        return by_state, oldest


def _find_table(relay: Relay) -> SubmissionTable:
    return relay.find_table(relay.find_runner())
