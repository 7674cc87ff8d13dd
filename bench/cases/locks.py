"""Lock latency with and without contention. Compares with etcd if it is installed."""

import asyncio
import time
from base64 import b64encode
from collections.abc import Callable, Iterator
from statistics import median

from bench.cases import BenchOptions
from bench.cases.lock_contention import lock_contention
from bench.cluster import BenchCluster
from bench.etcd import etcd, is_installed
from bench.http_client import JsonClient
from bench.measurement import Measurement
from bench.probes import monitor_host

WARM_UP = 50


def locks(options: BenchOptions) -> Iterator[Measurement]:
    with BenchCluster(options.directory) as cluster:
        yield from _measure_uncontended(options, cluster)
        yield from asyncio.run(lock_contention(options, cluster))
    if is_installed():
        yield from _measure_etcd(options)


def _measure_uncontended(options: BenchOptions, cluster: BenchCluster) -> Iterator[Measurement]:
    """Time acquiring and releasing a free lock, and compare both with the time of a key-value write."""
    client = JsonClient(cluster.ports[cluster.leader()])
    session = client.request("POST", "/v1/sessions", {"ttl": 600})["id"]
    fence = 0

    def acquire() -> None:
        nonlocal fence
        fence = client.request("POST", "/v1/locks/bench/acquire", {"session": session, "wait": 5})["fence"]

    def release() -> None:
        client.request("POST", "/v1/locks/bench/release", {"session": session, "fence": fence})

    def write() -> None:
        client.request("PUT", "/v1/kv/k", 1)

    with monitor_host(options.directory) as monitor:
        write_ms, acquired, released = _time_interleaved(options.choose(1_000, 200), write, acquire, release)
    yield Measurement("locks", "key-value write (baseline), p50", write_ms, "ms", monitor.host)
    yield Measurement(
        "locks", "  uncontended acquire, relative to baseline", acquired / write_ms, "x", monitor.host, 1.5
    )
    yield Measurement("locks", "  release, relative to baseline", released / write_ms, "x", monitor.host, 1.5)


def _time_interleaved(times: int, *operations: Callable[[], None]) -> list[float]:
    """Call the operations in turn, repeatedly, and return the median duration of each in milliseconds."""
    samples: list[list[float]] = [[] for _ in operations]
    for number in range(WARM_UP + times):
        for operation, times_ms in zip(operations, samples, strict=True):
            started = time.perf_counter()
            operation()
            if number >= WARM_UP:
                times_ms.append((time.perf_counter() - started) * 1_000)
    return [median(times_ms) for times_ms in samples]


def _measure_etcd(options: BenchOptions) -> Iterator[Measurement]:
    """Measure etcd's lock service through its JSON gateway, with the same client on the same host."""
    name = b64encode(b"bench").decode()
    with etcd(options.directory) as port:
        client = JsonClient(port)
        lease = client.request("POST", "/v3/lease/grant", {"TTL": 600})["ID"]
        key = ""

        def acquire() -> None:
            nonlocal key
            key = client.request("POST", "/v3/lock/lock", {"name": name, "lease": lease})["key"]

        def release() -> None:
            client.request("POST", "/v3/lock/unlock", {"key": key})

        with monitor_host(options.directory) as monitor:
            acquired, released = _time_interleaved(options.choose(1_000, 200), acquire, release)
    yield Measurement("locks", "etcd: acquire an uncontended lock, p50", acquired, "ms", monitor.host)
    yield Measurement("locks", "  release, p50", released, "ms", monitor.host)
