"""How soon a task runs when 100,000 others want the same threads: because it is important, or another tenant's.

Law: every thread of every peer is busy with tasks of 10 ms meanwhile, and the crowd outlasts the figure. A scheduling
round is one claim by each peer that has a free thread; the events of the log say which grants stand between.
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
from quorate.netsim.checkers.scheduling.rounds import rounds_waited

BACKLOG = 100_000
BACKLOG_QUICK = 10_000
ORDINARY = {"handler": "builtin.sleep", "args": {"seconds": 0.01}}
URGENT = {**TIMESTAMP_TASK, "priority": 100}
LARGE_TENANT, SMALL_TENANT = "many", "few"
TIMEOUT_S = 60.0
WARM_UP = 5
RAMP_UP_S = 1.0
"""The crowd is let go in one operation; this long it has been running since."""

Connection = http.client.HTTPConnection


def contention(run: BenchOptions) -> Iterator[Measurement]:
    yield from _measure_priority(run)
    yield from _measure_fairness(run)


def _measure_priority(run: BenchOptions) -> Iterator[Measurement]:
    crowd, count = run.choose(BACKLOG, BACKLOG_QUICK), run.choose(200, 20)
    with _saturated_cluster(run, crowd, {}) as (cluster, client), monitor_host(run.directory) as watching:
        accepted, sent = [], []
        for line in _round_robin_connections(cluster, count):
            began = time.time()
            told = request_json(line, "POST", "/v1/tasks", URGENT)
            accepted.append((told["result"] - epoch_s(told["submitted_at"])) * 1000)
            sent.append((told["result"] - began) * 1000)
        _require_backlog(client, "default")
    machine = watching.host
    name = f"VIP behind {crowd:,} of 10 ms: accepted to running"
    yield Measurement("contended", f"{name}, p50", sorted(accepted)[count // 2], "ms", machine)
    yield Measurement("contended", "  p99", sorted(accepted)[count * 99 // 100], "ms", machine, 50, "time")
    yield Measurement("contended", "  request sent to running, p50", sorted(sent)[count // 2], "ms", machine)
    yield Measurement("contended", "  p99", sorted(sent)[count * 99 // 100], "ms", machine)


def _measure_fairness(run: BenchOptions) -> Iterator[Measurement]:
    crowd, count = run.choose(BACKLOG, BACKLOG_QUICK), run.choose(200, 20)
    with (
        _saturated_cluster(run, crowd, {"namespace": LARGE_TENANT}) as (cluster, client),
        monitor_host(run.directory) as watching,
    ):
        crowd_seen = EventRecorder(cluster, f"/v1/events?namespace={LARGE_TENANT}")
        lone_seen = EventRecorder(cluster, f"/v1/events?namespace={SMALL_TENANT}")
        for line in _round_robin_connections(cluster, count):
            request_json(line, "POST", "/v1/tasks", {**TIMESTAMP_TASK, "namespace": SMALL_TENANT})
        _require_backlog(client, LARGE_TENANT)
        waits = rounds_waited(crowd_seen.events(), lone_seen.events())
    if len(waits) < count:
        raise RuntimeError(f"of {count} tasks of the small tenant, {len(waits)} were seen to run")
    rounds, grants = sorted(wait.rounds for wait in waits), max(wait.grants for wait in waits)
    machine = watching.host
    yield Measurement(
        "contended", f"one task beside a tenant's {crowd:,}: rounds waited, p50", rounds[count // 2], "", machine
    )
    yield Measurement("contended", "  most", rounds[-1], "", machine, 2)
    yield Measurement("contended", "  grants of others meanwhile, most", grants, "", machine)


@contextmanager
def _saturated_cluster(
    run: BenchOptions, crowd: int, more: dict[str, str]
) -> Iterator[tuple[BenchCluster, quorate.Client]]:
    """A cluster that has more to do than it can, and will have for long."""
    with (
        BenchCluster(run.directory, modules=HANDLERS) as cluster,
        quorate.Client(cluster.urls, timeout=TIMEOUT_S) as client,
    ):
        for line in _round_robin_connections(cluster, WARM_UP * len(IDS)):
            request_json(line, "POST", "/v1/tasks", TIMESTAMP_TASK)
        namespace = more.get("namespace", "default")
        client.pause("namespace", namespace)
        client.submit_stream({**ORDINARY, **more} for _ in range(crowd))
        client.resume("namespace", namespace)
        wait_until(lambda: _all_peers_busy(cluster), TIMEOUT_S, "all peers at work")
        time.sleep(RAMP_UP_S)
        yield cluster, client


def _all_peers_busy(cluster: BenchCluster) -> bool:
    """Not that every thread is busy at one moment: slow cores cannot hand out tasks of 10 ms as fast as all end."""
    peers = cluster.status("a").get("peers", [])
    return bool(peers) and all(peer["running"] for peer in peers)


def _require_backlog(client: quorate.Client, namespace: str) -> None:
    if next(client.tasks(namespace=namespace, state="ready"), None) is None:
        raise RuntimeError("the crowd had ended before the figure was taken")


def _round_robin_connections(cluster: BenchCluster, count: int) -> Iterator[Connection]:
    """So many, the peers in turn."""
    lines = cycle([Connection("127.0.0.1", cluster.ports[name]) for name in IDS])
    return (next(lines) for _ in range(count))
