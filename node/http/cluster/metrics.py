"""`/metrics`: Prometheus metrics for the HTTP server, the cluster, and task and schedule events.

Invariants:
- Requests and events are counted as they happen. All other values are read during a scrape.
- Labels never contain task IDs, which would make the number of series unbounded.
- A series whose labels are known reports zero instead of being absent. Prometheus does not see the increase with which
  a counter first appears, and leaves a missing gauge out of averages.
- At most `MAX_QUEUES` queues have series of their own. The others are combined under the queue `other`.
- The cardinality of task metrics is bounded by `MAX_SERIES` combinations of namespace, queue and handler, and by
  `MAX_ERROR_TYPES` error types. Further values are counted as `other`.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, partial
from heapq import nlargest, nsmallest
from itertools import product
from typing import Any, Final, get_args

from aiohttp import web
from prometheus_client import CollectorRegistry, Counter, Histogram
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from quorate.api import cluster as api
from quorate.api.parameters import DEFAULT_NAMESPACE
from quorate.api.tasks import SUBMIT
from quorate.consensus.execution.placement import NO_LOAD
from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.queries.tasks import LIVE_STATES
from quorate.consensus.fsm.records.core import HandlerRecord
from quorate.consensus.fsm.store.task_indexes import PARKED_REASONS
from quorate.consensus.protocol.events import OccurrenceEvent, TaskEvent
from quorate.consensus.replica.reactor import IndexedEvent
from quorate.consensus.status import PeerStatus, ReadinessCheck
from quorate.node.http.connection_limits import ConnectionLimiter
from quorate.node.http.monitoring import retention
from quorate.node.http.monitoring.monitor import describe_clock_problem
from quorate.node.http.monitoring.statistics import TaskStatistics
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.service import HttpService
from quorate.scheduling.model.limits import PrimitiveKind
from quorate.scheduling.model.task import TERMINAL_STATES
from quorate.scheduling.placement.resources import SCALE

OUTCOMES: Final = ("fired", "triggered", "skipped", "missed")
BLOCKING_REASONS: Final = ("circuit_open", "no_free_peer", "no_suitable_peer", "paused", "quota", "throttled")
OWN_ERROR_TYPES: Final = ("BadArguments", "ProcessDied", "ResultNotSerializable", "ResultTooLarge", "TimeoutError")
"""The usual failures that a peer detects itself. The types of a handler's exceptions are not known in advance."""
PEER_ERROR_STATUSES: Final = (429, 500, 503, 504)
"""The statuses that report the state of the peer instead of a mistake in the request. Any operation can get them."""
DEFAULT_QUEUE: Final = "default"

REQUEST_BUCKETS_S: Final = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
TASK_BUCKETS_S: Final = (0.01, 0.1, 1.0, 10.0, 60.0, 600.0, 3600.0)
MAX_QUEUES: Final = 100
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
Reading = tuple[str, float, str]
"""The name, value and description of a metric without labels."""


def build_gauge(name: str, description: str, labels: Sequence[str], values: Mapping[Any, float]) -> Metric:
    """Return a gauge with one sample per key. A key is the value of the only label, or a tuple of label values."""
    family = GaugeMetricFamily(name, description, labels=labels)
    for key, value in values.items():
        family.add_metric(key if isinstance(key, tuple) else [key], value)
    return family


def build_counter(name: str, description: str, label: str, values: Mapping[Any, float]) -> Metric:
    """Return a counter with one sample for each value of `label`."""
    family = CounterMetricFamily(name, description, labels=[label])
    for key, value in values.items():
        family.add_metric([key], value)
    return family


def collect_identity(cluster: str, peer: str, role: str, checks: Mapping[str, ReadinessCheck]) -> Iterator[Metric]:
    description = "Always 1; the labels give this peer's cluster, ID and role"
    yield build_gauge("quorate_peer_info", description, ["cluster", "peer", "role"], {(cluster, peer, role): 1})
    description = "Result of each readiness check: 1 if it passes, 0 if it fails"
    yield build_gauge("quorate_check", description, ["check"], {name: check.ok for name, check in checks.items()})


def _find_declared_queue(handler: HandlerRecord) -> str:
    return (handler.declared and handler.declared.queue) or DEFAULT_QUEUE


class _RecordedMetrics(Collector):
    """Exports the metrics in `_registry` without their `_created` series.

    The Prometheus client can disable those series only for the whole process, which may belong to an application.
    """

    def __init__(self) -> None:
        self._registry = CollectorRegistry()

    def collect(self) -> Iterator[Metric]:
        for family in self._registry.collect():
            family.samples = [sample for sample in family.samples if not sample.name.endswith("_created")]
            yield family


class TaskMetrics(_RecordedMetrics):
    """Measures the attempts that this peer runs, and counts the finished tasks of the whole cluster.

    A task can finish without an attempt, or because its peer failed, so every peer counts all finished tasks, and all
    occurrences of schedules. Read these metrics from one peer instead of summing them.
    The events also feed `statistics`, which counts replayed events too. A temporary peer has none, and reports only its
    own attempts.
    """

    def __init__(
        self,
        peer_id: str,
        machine: Callable[[], StateMachine],
        statistics: TaskStatistics | None,
        started_ms: Callable[[], int] = lambda: 0,
    ) -> None:
        """Ignore the events that a restarted peer replays from the log.

        `started_ms` returns the Unix time at which the peer started, which changes if the clock is corrected.
        """
        super().__init__()
        self._peer_id = peer_id
        self._machine = machine
        self._statistics = statistics
        self._started_ms: Callable[[], int] | None = started_ms
        self._finished = dict.fromkeys(sorted(TERMINAL_STATES), 0)
        histogram = partial(Histogram, labelnames=_LABELS, registry=self._registry, buckets=TASK_BUCKETS_S)
        waits = histogram("quorate_task_wait_seconds", "Time from ready to running for attempts on this peer")
        runs = histogram("quorate_task_run_seconds", "Run time of attempts on this peer")
        self._wait_times = cache(waits.labels)
        self._run_times = cache(runs.labels)
        description = "Failed attempts on this peer that will be retried"
        self._retries = Counter("quorate_task_retries", description, _LABELS, registry=self._registry)
        self._failures = dict.fromkeys((*OWN_ERROR_TYPES, OTHER), 0)
        self._occurrences = dict.fromkeys(OUTCOMES, 0)
        self._series: set[Series] = set()

    def on_events(self, events: Sequence[IndexedEvent]) -> None:
        """Count the events of one log entry. They share a timestamp."""
        since_stamp = 0 if self._started_ms is None else self._started_ms() << 16
        if not events and self._statistics is not None:
            self._statistics.reset()
        task_events = [event for _, _, event in events if type(event) is TaskEvent]
        for _, _, event in events if len(task_events) < len(events) else ():
            if type(event) is OccurrenceEvent and event.stamp >= since_stamp:
                self._occurrences[event.kind] += event.count
        if task_events:
            if self._statistics is not None:
                self._statistics.observe(task_events)
            if task_events[0].stamp >= since_stamp:
                self._started_ms = None
                self._count(task_events)

    def _count(self, events: Sequence[TaskEvent]) -> None:
        peer_id = self._peer_id
        finished = self._finished
        for event in events:
            if event.kind in finished:
                finished[event.state] += 1
            elif event.kind == "submitted" and (options := event.record.options) and options.schedule:
                self._occurrences["fired" if options.occurrence_ms else "triggered"] += 1
            if event.peer == peer_id:
                self._observe(event)

    def _observe(self, event: TaskEvent) -> None:
        if event.kind == "running":
            waited_ms = max(0, (event.stamp - event.record.ready_stamp) >> 16)
            self._wait_times(*self._series_for(event)).observe(waited_ms / 1000)
        elif event.kind in ATTEMPT_END_EVENTS and event.record.started_stamp:
            ran_ms = max(0, (event.stamp - event.record.started_stamp) >> 16)
            self._run_times(*self._series_for(event)).observe(ran_ms / 1000)
            if event.kind in FAILURE_EVENTS:
                self._observe_failure(event)

    def _observe_failure(self, event: TaskEvent) -> None:
        error = event.record.error
        kind = error.type if error is not None else OTHER
        if kind not in self._failures and len(self._failures) >= MAX_ERROR_TYPES:
            kind = OTHER
        self._failures[kind] = self._failures.get(kind, 0) + 1
        if event.kind == "retrying":
            self._retries.labels(*self._series_for(event)).inc()

    def _series_for(self, event: TaskEvent) -> Series:
        series = (event.namespace, event.queue, event.handler)
        if series not in self._series and len(self._series) < MAX_SERIES:
            self._add_series(series)
        return series if series in self._series else _OTHERS

    def _add_series(self, series: Series) -> None:
        self._series.add(series)
        self._start_at_zero(series)
        if len(self._series) == MAX_SERIES:
            self._start_at_zero(_OTHERS)

    def _start_at_zero(self, series: Series) -> None:
        self._wait_times(*series)
        self._run_times(*series)
        self._retries.labels(*series)

    def _add_declared_series(self) -> None:
        """Add the series of this peer's handlers. Unused ones must leave room for other queues and namespaces."""
        machine = self._machine()
        session = machine.sessions.get(self._peer_id)
        for name in session.info.handlers if session else ():
            if len(self._series) < MAX_SERIES // 2 and not name.startswith("builtin."):
                self._add_series((DEFAULT_NAMESPACE, _find_declared_queue(machine.handlers[name]), name))

    def collect(self) -> Iterator[Metric]:
        self._add_declared_series()
        yield from super().collect()
        description = "Failed attempts on this peer, by error type"
        yield build_counter("quorate_task_failures", description, "type", self._failures)
        if self._statistics is None:
            return
        description = "Finished tasks by final state; every peer counts all of them"
        yield build_counter("quorate_tasks_finished", description, "state", self._finished)
        description = "Schedule occurrences by outcome; every peer counts all of them"
        yield build_counter("quorate_schedule_occurrences", description, "outcome", self._occurrences)


class RequestMetrics(_RecordedMetrics):
    """Request counts and durations by operation name. Paths are not used, because they contain IDs.

    Most clusters use few of the operations, so only the series of submissions exist before the first request.
    """

    def __init__(self) -> None:
        super().__init__()
        counts = Counter(
            "quorate_http_requests", "Completed HTTP requests", ["operation", "status"], registry=self._registry
        )
        durations = Histogram(
            "quorate_http_request_seconds",
            "HTTP request duration, including long polls",
            ["operation"],
            registry=self._registry,
            buckets=REQUEST_BUCKETS_S,
        )
        self._counts = cache(counts.labels)

        @cache
        def start_operation(operation: str) -> Histogram:
            for status in PEER_ERROR_STATUSES:
                counts.labels(operation, status)
            return durations.labels(operation)

        self._durations = start_operation
        start_operation(SUBMIT.name)
        counts.labels(SUBMIT.name, SUBMIT.status)

    def observe(self, operation: str, status: int, duration_s: float) -> None:
        self._counts(operation, status).inc()
        self._durations(operation).observe(duration_s)


@dataclass(eq=False)
class PeerCollector(Collector):
    service: HttpService
    limiter: ConnectionLimiter
    _named_queues: list[str] = field(default_factory=list)
    """The queues that had series of their own in the last scrape."""
    _has_other_queues: bool = False
    _runnable_queues: list[tuple[str, str]] = field(default_factory=list)
    """The namespaces and queues that had series of `quorate_runnable_tasks` in the last scrape."""

    def collect(self) -> Iterator[Metric]:
        status = self.service.peer.status()
        for name, value, description in self._counters():
            yield CounterMetricFamily(name, description, value)
        for name, value, description in (*self._http_gauges(), *self._cluster_gauges(status)):
            yield GaugeMetricFamily(name, description, value)
        description = "Requests rejected with 429 by admission control"
        yield build_counter("quorate_overload_rejections", description, "cause", self.service.admission.rejections)
        yield from collect_identity(status.cluster, status.peer, status.role, status.checks)
        yield self._tickets()
        yield self._breakers()
        yield from self._blocked_tasks()
        yield from self._retention()
        yield from self._peers()
        yield from self._queues()
        yield self._runnable_tasks()

    def _counters(self) -> Iterator[Reading]:
        limiter = self.limiter
        frames = self.service.peer.replica.rejected_frames
        yield (
            "quorate_http_evicted_connections",
            limiter.evicted,
            "Pending or idle connections closed to admit new ones",
        )
        yield "quorate_http_rejected_connections", limiter.rejected, "Connections rejected at the connection limit"
        yield (
            "quorate_http_timed_out_connections",
            limiter.timed_out,
            "Connections closed because a request did not arrive in time",
        )
        yield "quorate_rejected_frames", frames, "Messages from other peers that were dropped because they are invalid"

    def _http_gauges(self) -> Iterator[Reading]:
        service = self.service
        admission = self.service.admission
        waiting = self.service.waiters.waiting
        yield "quorate_http_connections", len(self.limiter), "Open HTTP connections"
        yield "quorate_http_pending_connections", self.limiter.pending, "Open connections without a complete request"
        yield (
            "quorate_http_waiting",
            waiting,
            "Tasks, locks and other primitives that open HTTP requests are waiting for",
        )
        yield "quorate_http_event_streams", service.event_streams, "Open event streams"
        yield "quorate_http_event_stream_bytes", service.event_stream_bytes, "Unsent events of all streams"
        yield "quorate_admission_waiting", admission.waiting, "Requests waiting for their turn"
        yield "quorate_admission_work", admission.work, "Units of admitted work that are not applied yet"
        yield "quorate_admission_body_bytes", admission.body_bytes, "Size of the large request bodies in memory"

    def _cluster_gauges(self, status: PeerStatus) -> Iterator[Reading]:
        peer = self.service.peer
        island = self.service.peer.island
        yield "quorate_is_leader", status.leader == status.peer, "Whether this peer is the leader"
        yield "quorate_has_leader", status.leader is not None, "Whether this peer knows a leader"
        yield "quorate_raft_term", status.term, "Current Raft term"
        yield "quorate_raft_commit_index", status.commit_index, "Log index known to be committed"
        yield "quorate_raft_applied_index", status.applied_index, "Last log index applied by this peer"
        yield "quorate_stale_seconds", status.stale_s, "Time since this peer last knew that its state was current"
        yield "quorate_tasks_live", status.live_tasks, "Unfinished tasks"
        yield "quorate_quarantined", bool(status.quarantined), "Whether this peer is quarantined"
        yield "quorate_client_sessions", len(peer.machine.coordination.sessions), "Open client sessions"
        yield (
            "quorate_outbox_waiting",
            peer.outbox.waiting,
            "Submissions in this peer's outbox that await delivery",
        )
        yield "quorate_feature_level", status.level, "Feature level of the cluster"
        description = "Highest feature level that all voters support; 0 while a voter is disconnected"
        yield "quorate_feature_level_next", status.next_level, description
        description = "Peers in this peer's minority partition, including itself; 0 with quorum"
        yield "quorate_island_peers", len(island.members), description
        description = "Task results that this peer produced without a quorum and has not yet uploaded to the cluster"
        yield "quorate_island_pending_uploads", island.offline_log.pending_upload, description
        description = "Unresolved conflicts between task results from a network partition and the cluster's state"
        yield "quorate_conflicts_open", peer.machine.reconciliation.open_count, description
        description = "Offset of this peer's wall clock from the median of the voters' clocks"
        yield "quorate_clock_skew_seconds", status.skew_ms / 1000, description
        description = "1 while this peer's wall clock is unset or differs from the time that the cluster has kept"
        yield "quorate_clock_implausible", bool(describe_clock_problem(peer)), description

    def _queues(self) -> Iterator[Metric]:
        counts = self.service.peer.machine.counts()
        # `nlargest` is stable, so the order of the idle queues decides which of them keep their series.
        sizes = dict.fromkeys([*self._list_known_queues(), *self._named_queues], 0)
        sizes |= {queue: sum(states.values()) for queue, states in counts.items()}
        self._named_queues = nlargest(MAX_QUEUES, sizes, key=sizes.__getitem__)
        self._has_other_queues |= len(sizes) > MAX_QUEUES
        labels = [*self._named_queues, OTHER] if self._has_other_queues else self._named_queues
        named = set(self._named_queues)
        totals = dict.fromkeys(product(labels, LIVE_STATES), 0)
        for queue, states in counts.items():
            for state, count in states.items():
                totals[queue if queue in named else OTHER, state] += count
        description = (
            f"Unfinished tasks by queue and state; queues beyond the {MAX_QUEUES} largest are combined as `{OTHER}`"
        )
        yield build_gauge("quorate_tasks", description, ["queue", "state"], totals)
        now_ms = self.service.peer.wall_ms()
        waits_s = dict.fromkeys(labels, 0.0)
        for queue, ready_ms in self.service.peer.machine.oldest_ready_ms().items():
            label = queue if queue in named else OTHER
            waits_s[label] = max(waits_s[label], (now_ms - ready_ms) / 1000)
        description = (
            "Time for which the oldest ready task of each queue has waited to start; a lower bound in a large backlog"
        )
        yield build_gauge("quorate_oldest_ready_task_seconds", description, ["queue"], waits_s)

    def _runnable_tasks(self) -> Metric:
        machine = self.service.peer.machine
        declared = sorted({DEFAULT_QUEUE, *map(_find_declared_queue, machine.handlers.values())})
        used = machine.queues.addresses(None, ("", ""), MAX_QUEUES)
        idle = [*[(DEFAULT_NAMESPACE, queue) for queue in declared], *used, *self._runnable_queues]
        counts = dict.fromkeys(idle, 0) | machine.count_runnable()
        self._runnable_queues = nlargest(MAX_QUEUES, counts, key=counts.__getitem__)
        values = {address: counts.pop(address) for address in self._runnable_queues}
        if counts:
            values[OTHER, OTHER] = values.get((OTHER, OTHER), 0) + sum(counts.values())
        description = "Tasks that are running or that a further worker could start; every peer counts all of them"
        return build_gauge("quorate_runnable_tasks", description, ["namespace", "queue"], values)

    def _list_known_queues(self) -> list[str]:
        """List the queues that handlers declare, that have settings or that have recently been used."""
        machine = self.service.peer.machine
        declared = sorted(set(map(_find_declared_queue, machine.handlers.values())))
        used = [queue for _namespace, queue in machine.queues.addresses(None, ("", ""), MAX_QUEUES)]
        return [DEFAULT_QUEUE, *declared, *used]

    def _tickets(self) -> Metric:
        counts = self.service.peer.machine.coordination.ticket_counts
        tickets = {
            (kind, "held" if is_held else "waiting"): counts.get((kind, is_held), 0)
            for kind, is_held in product(get_args(PrimitiveKind), (True, False))
        }
        description = "Holders and waiters of locks, semaphores, elections, memberships and rings"
        return build_gauge("quorate_lock_tickets", description, ["kind", "state"], tickets)

    def _breakers(self) -> Metric:
        """Report all open and half-open circuit breakers, and at most `MAX_SERIES` closed ones."""
        machine = self.service.peer.machine
        handlers = machine.handlers.values()
        declared = [("handler", each.name) for each in handlers if each.declared and each.declared.breaker]
        values = dict.fromkeys(nsmallest(MAX_SERIES, {*declared, *machine.breakers}), 0.0)
        for key, breaker in sorted(machine.breakers.items()):
            if breaker.state != "closed":
                values[key] = 1.0 if breaker.state == "open" else 0.5
        description = "Circuit breakers: 1 open, 0.5 half-open, 0 closed"
        return build_gauge("quorate_breaker_open", description, ["kind", "name"], values)

    def _blocked_tasks(self) -> Iterator[Metric]:
        machine = self.service.peer.machine
        waiting = dict.fromkeys(BLOCKING_REASONS, 0) | machine.count_by_blocking_reason()
        waiting.pop("", None)
        yield build_gauge("quorate_waiting_tasks", "Ready tasks that no peer can run, by reason", ["reason"], waiting)
        parked = machine.count_parked(machine.live_namespaces)
        stalled = {reason: parked[reason] for reason in sorted(PARKED_REASONS)}
        description = "Tasks and workflows that need an operator, by reason"
        yield build_gauge("quorate_stalled_tasks", description, ["reason"], stalled)
        blocked_count = sum(1 for _ in machine.holds.blocked_schedules(lambda _namespace: True))
        description = "Schedules that cannot start a run, because an earlier run or its descendant is held"
        yield GaugeMetricFamily("quorate_blocked_schedules", description, blocked_count)
        description = "Signals with start that no run has read, and that wait in a failed run for a retry"
        yield GaugeMetricFamily("quorate_dropped_signals", description, machine.count_dropped_signals())

    def _retention(self) -> Iterator[Metric]:
        peer = self.service.peer
        machine = self.service.peer.machine
        pools = retention.POOL_NAMES
        ratios = {(pools[each.is_failure], each.limit): each.ratio for each in retention.list_capacities(machine)}
        description = "Usage of each limit at which a pool of the history expires tasks early, from 0 to 1"
        yield build_gauge("quorate_retention_usage_ratio", description, ["pool", "limit"], ratios)
        counts = {pools[False]: machine.history_expired_early, pools[True]: machine.failures_expired_early}
        counts["conflicts"] = machine.conflicts_expired_early
        description = "Finished tasks, idempotency keys and resolved conflicts that a limit has expired early"
        yield build_counter("quorate_expired_early", description, "pool", counts)
        times_s = dict.fromkeys(pools.values(), 0.0)
        origin_ms = peer.wall_ms() - peer.replica.cluster_time.age()
        for share in reversed(retention.list_early_expiries(machine)):
            times_s[pools[share.is_failure]] = (origin_ms + share.expired_early_age) / 1000
        description = "Unix time of the latest early expiry in each pool; 0 if there was none within the retention"
        yield build_gauge("quorate_last_early_expiry_timestamp_seconds", description, ["pool"], times_s)
        description = "Upper bound of the rows of the history that no peer has, for a day after this peer noticed"
        yield GaugeMetricFamily("quorate_history_rows_lost", description, retention.count_lost_rows(peer.replica))

    def _peers(self) -> Iterator[Metric]:
        machine = self.service.peer.machine
        loads = self.service.peer.replica.peer_loads
        gauge = partial(GaugeMetricFamily, labels=["peer"])
        running = gauge("quorate_attempts_running", "Running attempts on each live peer")
        slots = gauge("quorate_attempt_slots", "Worker slots of each live peer")
        busy = gauge("quorate_peer_cpu", "CPU utilization of each peer, from 0 to 1")
        rate = gauge("quorate_peer_attempts_per_minute", "Attempts finished per minute on each peer")
        failed = gauge("quorate_peer_failed_ratio", "Fraction of recent attempts that failed with a handler error")
        mean = gauge("quorate_peer_mean_run_seconds", "Mean run time of recent attempts on each peer")
        gauge = partial(GaugeMetricFamily, labels=["peer", "resource"])
        capacity = gauge("quorate_resource", "Resource capacity of each live peer")
        held = gauge("quorate_resource_held", "Resources reserved by running attempts on each peer")
        for peer, session in machine.sessions.items():
            load = loads.get(peer, NO_LOAD)
            holds = machine.held_by(peer)
            for name, amount in session.info.resources.items():
                capacity.add_metric([peer, name], amount / SCALE)
                held.add_metric([peer, name], holds.get(name, 0) / SCALE)
            running.add_metric([peer], session.running)
            slots.add_metric([peer], session.slots)
            busy.add_metric([peer], load.cpu / 1000)
            rate.add_metric([peer], load.per_minute)
            failed.add_metric([peer], load.failed / 1000)
            mean.add_metric([peer], load.mean_ms / 1000)
        yield from (running, slots, capacity, held, busy, rate, failed, mean)


@route(api.METRICS)
async def get_metrics(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    """Respond in the exposition format that the `Accept` header requests."""
    encoder, kind = choose_encoder(request.headers.get("Accept", ""))
    return service.responses.build(encoder(service.registry), kind)
