"""The cost of workflows as they grow longer, and the cost of sleeping ones."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from statistics import median

import quorate
from bench import handlers
from bench.cases import BenchOptions
from bench.cluster import IDS, BenchCluster
from bench.measurement import Measurement
from bench.paced_load import UsageMeter, measure_idle
from bench.probes import monitor_host, read_counters, resident_mb
from quorate.node.system.host import default_max_threads, detect_resources

STEPS = 10
SLOTS = len(IDS) * default_max_threads(detect_resources())
"""The default number of slots in the cluster."""
CROWD = SLOTS * 5 // 4
SETTLE_S = 10.0
TIMEOUT_S = 900.0


def workflow_length(options: BenchOptions) -> Iterator[Measurement]:
    with _start_cluster(options) as (cluster, client):

        def compare(title: str, handler: str, short: int, runs: int, count: int = 1) -> Iterator[Measurement]:
            cpu_ms: dict[int, list[float]] = {short: [], 10 * short: []}
            _run(client, handler, STEPS, count)
            with monitor_host(options.directory) as monitor:
                for calls in [*cpu_ms] * options.choose(runs, 1):
                    meter = UsageMeter(cluster)
                    _run(client, handler, calls, count)
                    cpu_ms[calls].append(1000 * meter.read().total_cpu_s)
            row = partial(Measurement, "workflow-length", host=monitor.host)
            short_ms, long_ms = map(median, cpu_ms.values())
            yield row(f"CPU of {short} {title}", short_ms, "ms")
            yield row("  ten times as many, relative", long_ms / short_ms, "x", target=15 if count == 1 else None)

        yield from compare("inline steps", "bench.steps", 100, 5)
        yield from compare("children", "bench.children", 100, 3)
        yield from compare("parallel async steps", "bench.parallel_steps", 500, 5)
        yield from compare("parallel children", "bench.parallel_children", 500, 5)
        yield from compare(f"children in each of {CROWD} workflows", "bench.children", 10, 1, CROWD)
        client.submit_many(handlers.backlog.request(0.2 + 0.1 * number / SLOTS) for number in range(2 * SLOTS))
        yield from compare("inline steps under a backlog", "bench.steps", 100, 3)
        yield from compare("children under a backlog", "bench.children", 100, 1)


def sleeping_workflows(options: BenchOptions) -> Iterator[Measurement]:
    count = options.choose(100_000, 20_000)
    with _start_cluster(options) as (cluster, client):
        peers = [process.pid for process in cluster.processes.values()]
        _put_to_sleep(cluster, client, 1_000)
        threads, memory_mb = sum(read_counters(peers, "status", "Threads")), list(map(resident_mb, peers))
        with monitor_host(options.directory) as monitor:
            _put_to_sleep(cluster, client, count)
        written_bytes = sum(read_counters(peers, "io", "write_bytes"))
        [idle] = measure_idle([cluster], SETTLE_S)
        written_bytes = sum(read_counters(peers, "io", "write_bytes")) - written_bytes
        growth_mb = max(resident_mb(peer) - before_mb for peer, before_mb in zip(peers, memory_mb, strict=True))
        threads = sum(read_counters(peers, "status", "Threads")) - threads
    row = partial(Measurement, "sleeping-workflows", host=monitor.host)
    yield row(f"memory per workflow and peer, of {count:,} (RSS growth)", growth_mb * 1e6 / count, "bytes", target=3000)
    yield row("additional threads", threads, "", target=0)
    yield row("idle disk writes", written_bytes / idle.duration_s, "bytes/s", target=0)
    yield row("idle CPU of all peers", idle.cpu_percent, "%")


def _put_to_sleep(cluster: BenchCluster, client: quorate.Client, count: int) -> None:
    client.submit_many(map(handlers.sleeper.request, range(count)))
    while any(map(cluster.status(cluster.leader())["tasks"].get, ("ready", "running"))):
        time.sleep(1)
    time.sleep(SETTLE_S)


def _run(client: quorate.Client, handler: str, calls: int, count: int) -> float:
    """Submit workflows one at a time, check their results, and return the seconds taken."""
    started = time.perf_counter()
    handles = [client.submit(handler, count=calls) for _ in range(count)]
    if (results := {handle.result() for handle in handles}) != {calls}:
        raise RuntimeError(f"{handler} returned {results}, expected {calls}")
    return time.perf_counter() - started


@contextmanager
def _start_cluster(options: BenchOptions) -> Iterator[tuple[BenchCluster, quorate.Client]]:
    with (
        BenchCluster(options.directory, modules=[handlers.__name__]) as cluster,
        quorate.Client(cluster.urls, timeout=TIMEOUT_S) as client,
    ):
        yield cluster, client
