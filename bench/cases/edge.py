"""Latency and leader stability on edge hardware: slow disks, and slow links between the peers.

A task needs two commits, one for its submission and claim and one for its result. The cases compare its latency with
two key-value writes by the same client, and with the minimum that the injected delays allow.
"""

import statistics
import time
from collections.abc import Iterator

import quorate
from bench.cases import BenchOptions
from bench.cluster import IDS, BenchCluster
from bench.handlers import echo
from bench.measurement import Measurement
from bench.probes import monitor_host
from bench.slow_links import slow_network

FLUSH_MS = 10.0
ONE_WAY_MS = 50.0
MAX_RATIO = 1.3
BLOCK_SIZE = 5
HANDLERS = ("bench.handlers",)


def slow_disk(options: BenchOptions) -> Iterator[Measurement]:
    with BenchCluster(options.directory, ("bench.slow_disk", str(FLUSH_MS / 1000)), HANDLERS) as cluster:
        yield from _measure("slow-disk", cluster, options, options.choose(40, 10), flush_ms=FLUSH_MS)


def slow_link(options: BenchOptions) -> Iterator[Measurement]:
    with (
        slow_network(IDS, ONE_WAY_MS / 1000) as network,
        BenchCluster(options.directory, modules=HANDLERS, network=network) as cluster,
    ):
        yield from _measure("slow-link", cluster, options, options.choose(8, 2), round_trip_ms=2 * ONE_WAY_MS)


def _measure(
    case: str, cluster: BenchCluster, options: BenchOptions, blocks: int, flush_ms: float = 0, round_trip_ms: float = 0
) -> Iterator[Measurement]:
    first_term = _highest_term(cluster)
    leader, follower = cluster.url(cluster.leader()), cluster.url(cluster.follower())
    # The leader flushes while it replicates. At best, a follower's task runs on the leader, which adds one round trip
    # to forward the submission and to learn the result.
    min_commit_ms = round_trip_ms + flush_ms
    on_leader_ms = 2 * min_commit_ms
    on_follower_ms = on_leader_ms + round_trip_ms
    routes = (
        ("the leader", [leader], on_leader_ms),
        ("a follower", [follower], on_follower_ms),
        ("all endpoints, a follower first", sorted(cluster.urls, key=lambda url: url == leader), on_follower_ms),
    )
    for route, endpoints, minimum_ms in routes:
        with quorate.Client(endpoints) as client, monitor_host(options.directory) as monitor:
            commit_ms, task_ms = _medians_ms(client, blocks)
        if commit_ms < min_commit_ms:
            raise RuntimeError(f"the delay was not injected: a commit took {commit_ms:.1f} ms, below {min_commit_ms:g}")
        host = monitor.host
        ratio = task_ms / (2 * commit_ms)
        yield Measurement(case, f"task / two commits, through {route}", ratio, "x", host, MAX_RATIO)
        yield Measurement(case, "  submit().result(), p50", task_ms, "ms", host)
        yield Measurement(case, "  one commit (a key-value write), p50", commit_ms, "ms", host)
        label = f"  task / theoretical minimum of {minimum_ms:g} ms"
        yield Measurement(case, label, task_ms / minimum_ms, "x", host)

    tasks = options.choose(20_000, 5_000)
    with quorate.Client(cluster.urls) as client, monitor_host(options.directory) as monitor:
        started = time.perf_counter()
        if list(client.map(echo, range(tasks))) != list(range(tasks)):
            raise RuntimeError("the bulk load returned wrong results")
        per_s = tasks / (time.perf_counter() - started)
    yield Measurement(case, f"bulk load of {tasks:,} tasks", per_s, "/s", monitor.host)
    elections = _highest_term(cluster) - first_term
    yield Measurement(case, "elections, including during the bulk load", elections, "", monitor.host, 0)


def _write_key(client: quorate.Client, number: int) -> None:
    client.kv.put("bench", number)


def _run_task(client: quorate.Client, number: int) -> None:
    if (result := client.submit(echo, number).result()) != number:
        raise RuntimeError(f"a task returned {result!r}, expected {number}")


def _medians_ms(client: quorate.Client, blocks: int) -> tuple[float, float]:
    """Time writes and tasks in alternating blocks, so that a change in the host's load affects both alike."""
    writes_s: list[float] = []
    tasks_s: list[float] = []
    for _ in range(blocks):
        for operation, durations_s in ((_write_key, writes_s), (_run_task, tasks_s)):
            operation(client, 0)  # This call is not timed, because it may wait for the previous block's last flush.
            for number in range(BLOCK_SIZE):
                started = time.perf_counter()
                operation(client, number)
                durations_s.append(time.perf_counter() - started)
    return statistics.median(writes_s) * 1000, statistics.median(tasks_s) * 1000


def _highest_term(cluster: BenchCluster) -> int:
    return max(int(cluster.status(name)["term"]) for name in IDS)
