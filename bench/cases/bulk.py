"""Throughput of no-op tasks that one Python client submits in bulk and awaits, and of a map-reduce workflow."""

import time
from collections.abc import Iterator

import quorate
from bench.cases import BenchOptions
from bench.cluster import BenchCluster
from bench.handlers import echo, total
from bench.measurement import Measurement
from bench.probes import monitor_host
from quorate import patterns

NOOP = {"handler": "builtin.noop"}
WARM_UP = 2_000


def bulk(options: BenchOptions) -> Iterator[Measurement]:
    count = options.choose(40_000, 10_000)
    with BenchCluster(options.directory) as cluster, quorate.Client(cluster.urls) as client:
        submit_and_await(client, WARM_UP)
        with monitor_host(options.directory) as monitor:
            submit_s, total_s = submit_and_await(client, count)
        host = monitor.host
        yield Measurement(
            "bulk", f"{count:,} no-ops, submitted and awaited", count / total_s, "/s", host, 4_000, "rate"
        )
        yield Measurement("bulk", "  submission only", count / submit_s, "/s", host)
        yield Measurement(
            "bulk", "  CPU of client and three peers", monitor.own_cores * total_s / count * 1e3, "ms/task", host
        )


def map_reduce(options: BenchOptions) -> Iterator[Measurement]:
    count = options.choose(10_000, 2_000)
    peers = BenchCluster(options.directory, modules=["bench.handlers"])
    with peers as cluster, quorate.Client(cluster.urls) as client:
        client.run(patterns.map_reduce(range(WARM_UP), echo, total))
        with monitor_host(options.directory) as monitor:
            started = time.perf_counter()
            result = client.run(patterns.map_reduce(range(count), echo, total))
            total_s = time.perf_counter() - started
        assert result == sum(range(count))
        yield Measurement("map-reduce", f"{count:,} items", total_s, "s", monitor.host)
        cpu_ms = monitor.own_cores * total_s / count * 1e3
        yield Measurement("map-reduce", "  CPU of client and three peers", cpu_ms, "ms/item", monitor.host)


def submit_and_await(client: quorate.Client, count: int) -> tuple[float, float]:
    """Run `count` no-op tasks, and return the seconds until all were submitted and until all had finished."""
    started = time.perf_counter()
    handles = client.submit_many(NOOP for _ in range(count))
    submit_s = time.perf_counter() - started
    for handle in handles:
        handle.result()
    return submit_s, time.perf_counter() - started
