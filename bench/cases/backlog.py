"""Memory use, event-loop lag and restart time with 100,000 live tasks."""

import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import quorate
from bench.cases import BenchOptions
from bench.cluster import IDS, INSTRUMENTED, BenchCluster, wait_until
from bench.measurement import Measurement
from bench.probes import HostMonitor, monitor_host, resident_mb

LIVE = 100_000
HELD = {"handler": "builtin.noop", "held": True}
DUE_IN_S = 30.0
SETTLE_S = 2.0
TIMEOUT_S = 120.0


def backlog(options: BenchOptions) -> Iterator[Measurement]:
    due = options.choose(20_000, 10_000)
    with BenchCluster(options.directory, INSTRUMENTED) as cluster, quorate.Client(cluster.urls) as client:
        with monitor_host(options.directory) as monitor:
            client.submit_many(HELD for _ in range(LIVE))
            yield from measure_lag("backlog", cluster, monitor, f"event-loop lag while submitting {LIVE:,} tasks")
        time.sleep(SETTLE_S)
        memory = max(resident_mb(process.pid) for process in cluster.processes.values())
        yield Measurement("backlog", f"{LIVE:,} live tasks, largest peer (RSS)", memory, "MB", monitor.host, 200)
        with monitor_host(options.directory) as monitor:
            snapshot_everywhere(cluster, TIMEOUT_S)
            yield from measure_lag("backlog", cluster, monitor, "event-loop lag during snapshots")
        with monitor_host(options.directory) as monitor:
            _run_simultaneous_timers(client, due)
            yield from measure_lag("backlog", cluster, monitor, f"event-loop lag while {due:,} timers fire")
        with monitor_host(options.directory) as monitor:
            follower = cluster.follower()
            cluster.kill(follower)
            started = time.perf_counter()
            cluster.start(follower)
            wait_until(lambda: cluster.is_ready(follower), TIMEOUT_S, f"peer {follower} serving")
            duration = time.perf_counter() - started
            monitor.close()
            yield Measurement("backlog", "time until ready after kill -9", duration, "s", monitor.host, 10, "time")


def measure_lag(case: str, cluster: BenchCluster, monitor: HostMonitor, name: str) -> Iterator[Measurement]:
    lags = [cluster.control(peer, "lag") for peer in IDS]
    monitor.close()
    yield Measurement(case, f"{name}, max", max(lag["max"] for lag in lags), "ms", monitor.host, 100, "time")
    yield Measurement(case, "  longest CPU burst", max(lag["busy_max"] for lag in lags), "ms", monitor.host)
    yield Measurement(case, "  longest garbage collection", max(lag["gc_max"] for lag in lags), "ms", monitor.host)


def snapshot_everywhere(cluster: BenchCluster, timeout_s: float) -> None:
    for peer in IDS:
        cluster.control(peer, "lag")
    before = {peer: cluster.control(peer, "state")["snapshots"] for peer in IDS}
    for peer in IDS:
        cluster.control(peer, "snapshot")
    for peer in IDS:
        wait_until(
            lambda peer=peer: cluster.control(peer, "state")["snapshots"] > before[peer],  # type: ignore[misc]
            timeout_s,
            "a snapshot",
        )


def _run_simultaneous_timers(client: quorate.Client, count: int) -> None:
    due_at = (datetime.now(UTC) + timedelta(seconds=DUE_IN_S)).isoformat()
    task = {"handler": "builtin.noop", "not_before": due_at}
    for handle in client.submit_many(task for _ in range(count)):
        handle.result()
