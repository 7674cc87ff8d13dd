"""The cost of workflows as they grow longer, and the cost of many that sleep or wake at once."""

import time
import timeit
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from statistics import median
from typing import NamedTuple

import quorate
from bench import handlers
from bench.cases import BenchOptions
from bench.cluster import IDS, BenchCluster, wait_until
from bench.measurement import Measurement
from bench.paced_load import UsageMeter, measure_idle
from bench.probes import monitor_host, pss_mb, read_counters, resident_mb
from quorate.node.system.host import default_max_threads, detect_resources
from quorate.platforms.launcher import list_descendants

STEPS = 10
SLOTS = len(IDS) * default_max_threads(detect_resources())
"""The default number of slots in the cluster."""
CROWD = SLOTS * 5 // 4
CACHE_FILL = 10_000
"""Enough workflows to fill the caches of all peers."""
SHORT_BACKLOG, LONG_BACKLOG = 1_000, 15_000
PROBE_INTERVAL_S = 0.25
MAX_PROBES = 32
SETTLE_S = 10.0
TIMEOUT_S = 1_800.0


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


def restart_backlog(options: BenchOptions) -> Iterator[Measurement]:
    """Compare the rates of a workflow that restarts after each message, with a short and a long backlog."""
    rates = []
    with _start_cluster(options) as (_, client), monitor_host(options.directory) as monitor:
        for number, backlog in enumerate((SHORT_BACKLOG, SHORT_BACKLOG, LONG_BACKLOG)):
            request = handlers.mailbox.options(unique_key=f"mailbox{number}").request(SHORT_BACKLOG)
            signals = [request | {"signal": {"name": "message", "value": value}} for value in range(backlog)]
            handle = client.submit_many(signals[:SHORT_BACKLOG])[0]
            for offset in range(SHORT_BACKLOG, backlog, SHORT_BACKLOG):
                client.submit_many(signals[offset : offset + SHORT_BACKLOG])
            started = time.perf_counter()
            handle.signal(handlers.begin)
            rates.append(handle.result() / (time.perf_counter() - started))
    _, short_rate, long_rate = rates  # The first run warms up the workers.
    row = partial(Measurement, "restart-backlog", host=monitor.host)
    yield row(f"messages with {SHORT_BACKLOG:,} queued", short_rate, "/s")
    yield row(f"messages with {LONG_BACKLOG:,} queued", long_rate, "/s")
    yield row("  slowdown", short_rate / long_rate, "x", target=1.5)


def sleeping_workflows(options: BenchOptions) -> Iterator[Measurement]:
    """Compare a cluster whose caches are already full with the same cluster after many more workflows went to sleep."""
    count = options.size or options.choose(100_000, 20_000)
    with _start_cluster(options) as (cluster, client):
        _put_to_sleep(cluster, client, min(count, CACHE_FILL))
        before = _measure_footprint(cluster)
        with monitor_host(options.directory) as monitor:
            _put_to_sleep(cluster, client, count)
        after = _measure_footprint(cluster)
    growth_mb = max(after.peer_mb[name] - before.peer_mb[name] for name in IDS)
    row = partial(Measurement, "sleeping-workflows", host=monitor.host)
    yield row(f"memory per workflow and peer, of {count:,} (RSS growth)", growth_mb * 1e6 / count, "bytes", target=3000)
    yield row("memory (PSS) of one peer's workers, with a full cache", before.workers_mb, "MB")
    yield row("  growth with the further workflows", after.workers_mb - before.workers_mb, "MB")
    yield row("threads of all workers and peers", after.threads, "")
    yield row("idle disk writes", after.written_per_s, "bytes/s", target=0)
    yield row("idle CPU of all peers", after.cpu_percent, "%")
    yield row("  relative to the cluster with a full cache", after.cpu_percent / before.cpu_percent, "x", target=1.2)
    yield row("time to read the metrics, status and health", after.monitoring_ms, "ms")
    yield row("  relative", after.monitoring_ms / before.monitoring_ms, "x", target=1.5)


class Footprint(NamedTuple):
    """The resources that an idle cluster uses."""

    peer_mb: dict[str, float]
    workers_mb: float
    """The memory of the workers of the peer that has the most."""
    threads: int
    cpu_percent: float
    written_per_s: float
    monitoring_ms: float


def _measure_footprint(cluster: BenchCluster) -> Footprint:
    pids = {name: cluster.processes[name].pid for name in IDS}
    roots = list(pids.values())
    written_bytes = sum(read_counters(roots, "io", "write_bytes"))
    [idle] = measure_idle([cluster], SETTLE_S)
    written_bytes = sum(read_counters(roots, "io", "write_bytes")) - written_bytes
    return Footprint(
        peer_mb={name: resident_mb(pid) for name, pid in pids.items()},
        workers_mb=max(pss_mb(list_descendants(pid, recursive=False)) for pid in roots),
        threads=sum(read_counters(roots, "status", "Threads")),
        cpu_percent=idle.cpu_percent,
        written_per_s=written_bytes / idle.duration_s,
        monitoring_ms=min(timeit.repeat(partial(_monitor, cluster), number=1, repeat=10)) * 1000,
    )


def _monitor(cluster: BenchCluster) -> None:
    for path in ("/metrics", "/v1/cluster", "/readyz"):
        status, body = cluster.request(IDS[0], "GET", path)
        if status != 200:
            raise RuntimeError(f"GET {path} returned {status}: {body[:300]!r}")


def _put_to_sleep(cluster: BenchCluster, client: quorate.Client, count: int) -> None:
    """Start synchronous and async workflows in turn, and wait until the cluster is quiet."""
    sleepers = (handlers.sleeper, handlers.async_sleeper)
    client.submit_many(sleepers[number % 2].request(number) for number in range(count))
    _wait_for_none(cluster, "ready", "running")
    time.sleep(SETTLE_S)


def _count_tasks(cluster: BenchCluster, *states: str) -> int:
    counts = cluster.status(cluster.leader())["tasks"]
    return sum(counts.get(state, 0) for state in states)


def _wait_for_none(cluster: BenchCluster, *states: str) -> None:
    wait_until(lambda: not _count_tasks(cluster, *states), TIMEOUT_S, f"no {' or '.join(states)} task", poll_s=0.5)


def timer_storm(options: BenchOptions) -> Iterator[Measurement]:
    count = options.size or options.choose(10_000, 2_000)
    for kind, alarm in (("synchronous", handlers.alarm), ("async", handlers.async_alarm)):
        with _start_cluster(options) as (cluster, client):
            due = _set_alarms(cluster, client, alarm.name, count)
            term = _read_term(cluster)
            with monitor_host(options.directory) as monitor:
                time.sleep(max(0.0, due - time.time()))
                delays_ms = _probe_until_idle(cluster, client)
                drain_s = time.time() - due
            elections = _read_term(cluster) - term
        row = partial(Measurement, "timer-storm", host=monitor.host)
        yield row(f"{count:,} {kind} workflows: time until all have ended", drain_s, "s")
        yield row("  elections", elections, "", target=0)
        for handler, samples in delays_ms.items():
            yield row(f"  start of a new {handler}, p50", median(samples), "ms")
            yield row(f"    longest of {len(samples)}", max(samples), "ms", target=1000, kind="time")


def _set_alarms(cluster: BenchCluster, client: quorate.Client, handler: str, count: int) -> float:
    """Start workflows whose timers are due at the same Unix time, and return that time once all of them sleep."""
    # A tenth as many workflows run without sleeping, to warm up the workers and to show how long a start takes.
    started = time.time()
    for handle in client.submit_many({"handler": handler, "args": {"due": 0}} for _ in range(count // 10 + 1)):
        handle.result()
    due = time.time() + 10 * (time.time() - started) + SETTLE_S
    client.submit_many({"handler": handler, "args": {"due": due}} for _ in range(count))
    _wait_for_none(cluster, "ready", "running")
    if (asleep := _count_tasks(cluster, "scheduled")) != count:
        raise RuntimeError(f"only {asleep:,} of {count:,} workflows were asleep before their timers were due")
    return due


def _probe_until_idle(cluster: BenchCluster, client: quorate.Client) -> dict[str, list[float]]:
    """Submit tasks at intervals until no workflow is left. Return their delays until the start, by handler."""
    probes: dict[str, list[Future[float]]] = {handlers.timestamp.name: [], handlers.timestamp_async.name: []}

    def probe(handler: str) -> float:
        submitted = time.time()
        return 1000 * (float(client.submit(handler).result()) - submitted)

    with ThreadPoolExecutor(MAX_PROBES) as threads:
        while True:
            for handler, futures in probes.items():
                futures.append(threads.submit(probe, handler))
            time.sleep(PROBE_INTERVAL_S)
            if not _count_tasks(cluster, "scheduled", "ready", "running"):
                break
    return {handler: [future.result() for future in futures] for handler, futures in probes.items()}


def _read_term(cluster: BenchCluster) -> int:
    return max(int(cluster.status(name)["term"]) for name in IDS)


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
