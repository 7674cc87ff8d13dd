"""Measure how soon a high-priority task, and a second tenant's task, start behind a backlog of 100,000 tasks.

The backlog of 10 ms tasks keeps all workers busy for the whole measurement. The second tenant's wait is counted in
scheduling rounds, using the event stream. In one round, each peer that has a free thread claims tasks once.
"""

import http.client
import time
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import cycle

import quorate
from bench.cases import BenchOptions
from bench.cases.start_latency import HANDLERS, TIMESTAMP_TASK, epoch_s, request_json
from bench.cluster import IDS, BenchCluster, wait_until
from bench.event_recorder import EventRecorder
from bench.measurement import Measurement
from bench.probes import monitor_host
from tests.netsim.checkers.rounds import rounds_waited

BACKLOG = 100_000
BACKLOG_QUICK = 10_000
ORDINARY = {"handler": "builtin.sleep", "args": {"seconds": 0.01}}
URGENT = {**TIMESTAMP_TASK, "priority": 100}
LARGE_TENANT, SMALL_TENANT = "many", "few"
TIMEOUT_S = 60.0
WARM_UP = 5
RAMP_UP_S = 1.0
"""Seconds between unpausing the backlog of tasks and starting the measurement."""

Connection = http.client.HTTPConnection


def contention(options: BenchOptions) -> Iterator[Measurement]:
    yield from _measure_priority(options)
    yield from _measure_fairness(options)


def _measure_priority(options: BenchOptions) -> Iterator[Measurement]:
    backlog, count = options.choose(BACKLOG, BACKLOG_QUICK), options.choose(200, 20)
    with _saturated_cluster(options, backlog, {}) as (cluster, client), monitor_host(options.directory) as monitor:
        accepted, sent = [], []
        for connection in _round_robin_connections(cluster, count):
            started = time.time()
            response = request_json(connection, "POST", "/v1/tasks", URGENT)
            accepted.append((response["result"] - epoch_s(response["submitted_at"])) * 1000)
            sent.append((response["result"] - started) * 1000)
        _require_backlog(client, "default")
    host = monitor.host
    name = f"high priority behind {backlog:,} tasks: accepted to running"
    yield Measurement("contention", f"{name}, p50", sorted(accepted)[count // 2], "ms", host)
    yield Measurement("contention", "  p99", sorted(accepted)[count * 99 // 100], "ms", host, 50, "time")
    yield Measurement("contention", "  request sent to running, p50", sorted(sent)[count // 2], "ms", host)
    yield Measurement("contention", "  p99", sorted(sent)[count * 99 // 100], "ms", host)


def _measure_fairness(options: BenchOptions) -> Iterator[Measurement]:
    backlog, count = options.choose(BACKLOG, BACKLOG_QUICK), options.choose(200, 20)
    with (
        _saturated_cluster(options, backlog, {"namespace": LARGE_TENANT}) as (cluster, client),
        monitor_host(options.directory) as monitor,
    ):
        large_events = EventRecorder(cluster, f"/v1/events?namespace={LARGE_TENANT}")
        small_events = EventRecorder(cluster, f"/v1/events?namespace={SMALL_TENANT}")
        for connection in _round_robin_connections(cluster, count):
            request_json(connection, "POST", "/v1/tasks", {**TIMESTAMP_TASK, "namespace": SMALL_TENANT})
        _require_backlog(client, LARGE_TENANT)
        waits = rounds_waited(large_events.events(), small_events.events())
    if len(waits) < count:
        raise RuntimeError(f"only {len(waits)} of the small tenant's {count} tasks appeared in the event stream")
    rounds, grants = sorted(wait.rounds for wait in waits), max(wait.grants for wait in waits)
    host = monitor.host
    yield Measurement(
        "contention", f"second tenant behind {backlog:,} tasks: rounds waited, p50", rounds[count // 2], "", host
    )
    yield Measurement("contention", "  max", rounds[-1], "", host, 2)
    yield Measurement("contention", "  other tasks started while waiting, max", grants, "", host)


@contextmanager
def _saturated_cluster(
    options: BenchOptions, backlog: int, task_fields: dict[str, str]
) -> Iterator[tuple[BenchCluster, quorate.Client]]:
    """Start a cluster and submit enough tasks to keep its workers busy until the measurement ends."""
    with (
        BenchCluster(options.directory, modules=HANDLERS) as cluster,
        quorate.Client(cluster.urls, timeout=TIMEOUT_S) as client,
    ):
        for connection in _round_robin_connections(cluster, WARM_UP * len(IDS)):
            request_json(connection, "POST", "/v1/tasks", TIMESTAMP_TASK)
        namespace = task_fields.get("namespace", "default")
        client.pause("namespace", namespace)
        client.submit_many({**ORDINARY, **task_fields} for _ in range(backlog))
        client.resume("namespace", namespace)
        wait_until(lambda: _all_peers_busy(cluster), TIMEOUT_S, "all peers are busy")
        time.sleep(RAMP_UP_S)
        yield cluster, client


def _all_peers_busy(cluster: BenchCluster) -> bool:
    """Return whether every peer is running at least one task.

    This does not require all worker threads to be busy, because that may never happen on a slow host.
    """
    peers = cluster.status("a").get("peers", [])
    return bool(peers) and all(peer["running"] for peer in peers)


def _require_backlog(client: quorate.Client, namespace: str) -> None:
    if next(client.tasks(namespace=namespace, state="ready"), None) is None:
        raise RuntimeError(
            "the backlog of tasks ran out before the measurement finished, so the result is invalid; use a "
            "larger backlog"
        )


def _round_robin_connections(cluster: BenchCluster, count: int) -> Iterator[Connection]:
    """Yield `count` connections, cycling through the peers."""
    connections = cycle([Connection("127.0.0.1", cluster.ports[name]) for name in IDS])
    return (next(connections) for _ in range(count))
