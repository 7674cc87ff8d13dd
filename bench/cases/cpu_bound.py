"""Leader stability while every worker thread on every peer runs CPU-bound Python code."""

import time
from collections.abc import Iterator

import quorate
from bench.cases import BenchOptions
from bench.cluster import IDS, INSTRUMENTED, BenchCluster, wait_until
from bench.measurement import Measurement
from bench.probes import monitor_host

THREADS = 16
START_TIMEOUT_S = 60.0


def cpu_bound(options: BenchOptions) -> Iterator[Measurement]:
    seconds = options.choose(60, 20)
    with (
        BenchCluster(options.directory, INSTRUMENTED, ["bench.handlers"]) as cluster,
        quorate.Client(cluster.urls, timeout=60) as client,
    ):
        term = cluster.control("a", "state")["term"]
        task = {"handler": "bench.hog", "args": {"seconds": seconds + START_TIMEOUT_S}}
        count = THREADS * len(IDS)
        handles = client.submit_many([task] * count)
        wait_until(lambda: _count_running(cluster) == count, START_TIMEOUT_S, f"{count} handlers running")
        for peer in IDS:
            cluster.control(peer, "lag")
        with monitor_host(options.directory) as monitor:
            time.sleep(seconds)
            lags = [cluster.control(peer, "lag") for peer in IDS]
        changes = max(cluster.control(peer, "state")["term"] for peer in IDS) - term
        for handle in handles:
            handle.cancel()
    host = monitor.host
    yield Measurement(
        "cpu-bound", f"leader changes in {seconds} s, {THREADS} CPU-bound threads per peer", changes, "", host, 0
    )
    yield Measurement(
        "cpu-bound", "  event-loop lag, p99 of the worst peer", max(lag["p99"] for lag in lags), "ms", host
    )
    yield Measurement("cpu-bound", "  event-loop lag, max", max(lag["max"] for lag in lags), "ms", host)


def _count_running(cluster: BenchCluster) -> int:
    return sum(int(member["running"]) for member in cluster.status("a").get("peers", []))
