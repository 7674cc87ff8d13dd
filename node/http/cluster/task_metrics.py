"""Prometheus metrics derived from task and schedule events.

Invariant: cardinality is bounded by `MAX_SERIES` combinations of namespace, queue and handler, and by `MAX_ERROR_TYPES`
error types. Further values are counted as `other`.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from prometheus_client.core import CounterMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from quorate.consensus.protocol.events import OccurrenceEvent, TaskEvent
from quorate.consensus.replica.reactor import IndexedEvent
from quorate.node.http.monitoring.statistics import TaskStatistics
from quorate.scheduling.model.task import TERMINAL_STATES

OUTCOMES: Final = ("fired", "triggered", "skipped", "missed")

BUCKETS_S: Final = (0.01, 0.1, 1.0, 10.0, 60.0, 600.0, 3600.0)
MAX_SERIES: Final = 200
MAX_ERROR_TYPES: Final = 50
OTHER: Final = "other"
_OTHERS: Final = (OTHER, OTHER, OTHER)
_LABELS: Final = ("namespace", "queue", "handler")
FAILURE_EVENTS: Final = frozenset({"retrying", "failed", "failing", "parked"})
ATTEMPT_END_EVENTS: Final = FAILURE_EVENTS | {
    "succeeded",
    "snoozed",
    "suspended",
    "restarted",
    "cancelled",
    "handed_back",
}
Series = tuple[str, str, str]


class OccurrenceMetrics(Collector):
    """Counts schedule occurrences by outcome.

    Every peer counts all occurrences since it started, so read this metric from one peer instead of summing it.
    """

    def __init__(self) -> None:
        self._counts = dict.fromkeys(OUTCOMES, 0)

    def on_events(self, events: Sequence[IndexedEvent]) -> None:
        for _, _, event in events:
            if type(event) is TaskEvent:
                if event.kind == "submitted" and event.record.options is not None and event.record.options.schedule:
                    self._counts["fired" if event.record.options.occurrence_ms else "triggered"] += 1
            elif type(event) is OccurrenceEvent:
                self._counts[event.kind] += event.count

    def collect(self) -> Iterator[Metric]:
        family = CounterMetricFamily(
            "quorate_schedule_occurrences",
            "Schedule occurrences by outcome; every peer counts all of them",
            labels=["outcome"],
        )
        for outcome, count in self._counts.items():
            family.add_metric([outcome], count)
        yield family

    def describe(self) -> list[Metric]:
        """Return an empty list. Without this method, the Prometheus client would call `collect` on registration."""
        return []


class Histogram:
    __slots__ = ("counts", "seconds")

    def __init__(self) -> None:
        self.counts = [0] * (len(BUCKETS_S) + 1)
        self.seconds = 0.0

    def add(self, seconds: float) -> None:
        self.counts[bisect_left(BUCKETS_S, seconds)] += 1
        self.seconds += seconds

    def buckets(self) -> list[tuple[str, float]]:
        total, buckets = 0, []
        for bound, count in zip((*map(str, BUCKETS_S), "+Inf"), self.counts, strict=True):
            total += count
            buckets.append((bound, float(total)))
        return buckets


class TaskMetrics(Collector):
    """Measures the attempts that this peer runs, and counts the finished tasks of the whole cluster.

    A task can finish without an attempt, or because its peer failed, so every peer counts all finished tasks.
    The same pass over the events feeds `statistics`, which also counts replayed events.
    """

    def __init__(self, peer_id: str, statistics: TaskStatistics, started_ms: Callable[[], int] = lambda: 0) -> None:
        """Ignore the events that a restarted peer replays from the log.

        `started_ms` returns the Unix time at which the peer started, which changes if the clock is corrected.
        """
        self._peer_id = peer_id
        self._statistics = statistics
        self._started_ms: Callable[[], int] | None = started_ms
        # Prometheus does not see the increase with which a series first appears, so these series start at zero.
        self._finished = dict.fromkeys(sorted(TERMINAL_STATES), 0)
        self._wait_times: dict[Series, Histogram] = {}
        self._run_times: dict[Series, Histogram] = {}
        self._failures: dict[str, int] = {}
        self._retries: dict[Series, int] = {}
        self._series: dict[Series, Series] = {}

    def on_events(self, events: Sequence[IndexedEvent]) -> None:
        peer_id, finished = self._peer_id, self._finished
        since_stamp = 0 if self._started_ms is None else self._started_ms() << 16
        if not events:
            self._statistics.reset()
        aggregate = self._statistics.observe
        for _, _, event in events:
            if type(event) is not TaskEvent:
                continue
            aggregate(event)
            if event.stamp >= since_stamp:
                self._started_ms = None
                if event.kind in finished:
                    finished[event.state] += 1
                if event.peer == peer_id:
                    self._observe(event)
        self._statistics.observe_depth()

    def _observe(self, event: TaskEvent) -> None:
        if event.kind == "running":
            self._histogram_for(self._wait_times, event).add(
                max(0, (event.stamp - event.record.ready_stamp) >> 16) / 1000
            )
        elif event.kind in ATTEMPT_END_EVENTS and event.record.started_stamp:
            self._histogram_for(self._run_times, event).add(
                max(0, (event.stamp - event.record.started_stamp) >> 16) / 1000
            )
            if event.kind in FAILURE_EVENTS:
                self._observe_failure(event)

    def _observe_failure(self, event: TaskEvent) -> None:
        error = event.record.error
        kind = error.type if error is not None else OTHER
        if kind not in self._failures and len(self._failures) >= MAX_ERROR_TYPES:
            kind = OTHER
        self._failures[kind] = self._failures.get(kind, 0) + 1
        if event.kind == "retrying":
            series = self._series_for(event)
            self._retries[series] = self._retries.get(series, 0) + 1

    def _histogram_for(self, histograms: dict[Series, Histogram], event: TaskEvent) -> Histogram:
        series = self._series_for(event)
        found = histograms.get(series)
        if found is None:
            found = histograms[series] = Histogram()
        return found

    def _series_for(self, event: TaskEvent) -> Series:
        series = (event.namespace, event.queue, event.handler)
        known = self._series.get(series)
        if known is None:
            if len(self._series) >= MAX_SERIES:
                return _OTHERS
            known = self._series[series] = series
        return known

    def collect(self) -> Iterator[Metric]:
        for name, description, histograms in (
            ("quorate_task_wait_seconds", "Time from ready to running for attempts on this peer", self._wait_times),
            ("quorate_task_run_seconds", "Run time of attempts on this peer", self._run_times),
        ):
            family = HistogramMetricFamily(name, description, labels=_LABELS)
            for series, histogram in histograms.items():
                family.add_metric(series, histogram.buckets(), histogram.seconds)
            yield family
        failures = CounterMetricFamily(
            "quorate_task_failures", "Failed attempts on this peer, by error type", labels=["type"]
        )
        for kind, count in self._failures.items():
            failures.add_metric([kind], count)
        yield failures
        retries = CounterMetricFamily(
            "quorate_task_retries", "Failed attempts on this peer that will be retried", labels=_LABELS
        )
        for series, count in self._retries.items():
            retries.add_metric(series, count)
        yield retries
        finished = CounterMetricFamily(
            "quorate_tasks_finished", "Finished tasks by final state; every peer counts all of them", labels=["state"]
        )
        for state, count in self._finished.items():
            finished.add_metric([state], count)
        yield finished

    def describe(self) -> list[Metric]:
        """Return an empty list. Without this method, the Prometheus client would call `collect` on registration."""
        return []
