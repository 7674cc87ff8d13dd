"""100,000 live tasks: memory, loop stalls while a snapshot is taken and while a crowd falls due, restart."""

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


def backlog(run: BenchOptions) -> Iterator[Measurement]:
    due = run.choose(20_000, 10_000)
    with BenchCluster(run.directory, INSTRUMENTED) as cluster, quorate.Client(cluster.urls) as client:
        with monitor_host(run.directory) as watching:
            client.submit_stream(HELD for _ in range(LIVE))
            yield from _measure_lag(cluster, watching, f"loop stall while {LIVE:,} tasks are submitted")
        time.sleep(SETTLE_S)
        memory = max(resident_mb(process.pid) for process in cluster.processes.values())
        yield Measurement("crowd", f"{LIVE:,} live tasks, largest peer (RSS)", memory, "MB", watching.host, 200)
        with monitor_host(run.directory) as watching:
            _snapshot_everywhere(cluster)
            yield from _measure_lag(cluster, watching, "loop stall while snapshots are taken")
        with monitor_host(run.directory) as watching:
            _run_simultaneous_timers(client, due)
            yield from _measure_lag(cluster, watching, f"loop stall while {due:,} timers fall due in the same second")
        with monitor_host(run.directory) as watching:
            follower = cluster.follower()
            cluster.kill(follower)
            began = time.perf_counter()
            cluster.start(follower)
            wait_until(lambda: cluster.is_ready(follower), TIMEOUT_S, f"peer {follower} serving")
            took = time.perf_counter() - began
            watching.close()
            yield Measurement("crowd", "restart after kill -9 to serving", took, "s", watching.host, 10, "time")


def _measure_lag(cluster: BenchCluster, watching: HostMonitor, name: str) -> Iterator[Measurement]:
    told = [cluster.control(peer, "lag") for peer in IDS]
    watching.close()
    yield Measurement("crowd", f"{name}, longest", max(lag["max"] for lag in told), "ms", watching.host, 100, "time")
    yield Measurement("crowd", "  of it computing, longest", max(lag["busy_max"] for lag in told), "ms", watching.host)
    yield Measurement("crowd", "  longest garbage collection", max(lag["gc_max"] for lag in told), "ms", watching.host)


def _snapshot_everywhere(cluster: BenchCluster) -> None:
    for peer in IDS:
        cluster.control(peer, "lag")
    before = {peer: cluster.control(peer, "state")["snapshots"] for peer in IDS}
    for peer in IDS:
        cluster.control(peer, "snapshot")
    for peer in IDS:
        wait_until(
            lambda peer=peer: cluster.control(peer, "state")["snapshots"] > before[peer],  # type: ignore[misc]
            TIMEOUT_S,
            "a snapshot",
        )


def _run_simultaneous_timers(client: quorate.Client, count: int) -> None:
    moment = (datetime.now(UTC) + timedelta(seconds=DUE_IN_S)).isoformat()
    task = {"handler": "builtin.noop", "not_before": moment}
    for handle in client.submit_stream(task for _ in range(count)):
        handle.result()
