"""Elections, memory, the latency of small tasks and disk space, while clients run 200 tasks of 10 MB each."""

import os
import statistics
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import quorate
from bench.cases import BenchOptions
from bench.cluster import IDS, BenchCluster, wait_until
from bench.measurement import Measurement
from bench.probes import monitor_host, resident_mb
from quorate.node.disk.blobs import DIRECTORY_NAME, SCRUB_POSITION_PATH

CLIENTS = 4
TASK_BYTES = 10_000_000
IDLE_S = 2.0
"""The idle time before the baseline is measured. The peers and their first workers are ready before it begins."""
SMALL_TASK_PAUSE_S = 0.02
RECLAIM_TIMEOUT_S = 60.0
MAX_GROWTH = 2.0


def large_tasks(options: BenchOptions) -> Iterator[Measurement]:
    count = options.choose(200, 40)
    with BenchCluster(options.directory, modules=["bench.handlers"]) as cluster, quorate.Client(cluster.urls) as client:
        time.sleep(IDLE_S)
        idle_mb = {process.pid: resident_mb(process.pid) for process in cluster.processes.values()}
        first_term, started, latencies_ms = _find_term(cluster), time.monotonic(), []
        with monitor_host(options.directory) as monitor, ThreadPoolExecutor(CLIENTS) as pool:
            runs = [pool.submit(_run_client, cluster.urls, number, count // CLIENTS) for number in range(CLIENTS)]
            while not all(run.done() for run in runs):
                sent = time.monotonic()
                client.run("builtin.noop")
                latencies_ms.append((time.monotonic() - sent) * 1000)
                time.sleep(SMALL_TASK_PAUSE_S)
            rate = sum(run.result() for run in runs) / (time.monotonic() - started)
        growth = max(resident_mb(process, peak=True) / idle for process, idle in idle_mb.items())
        elections, disk_mb = _find_term(cluster) - first_term, partial(_largest_blob_directory_mb, cluster)
        stored_mb, purged = disk_mb(), time.monotonic()
        client.bulk.purge(state="succeeded")
        with suppress(TimeoutError):
            wait_until(lambda: not disk_mb(), RECLAIM_TIMEOUT_S, "the blobs are deleted")
        for name, value, unit, target in (
            (f"{count} tasks of 10 MB from {CLIENTS} clients", rate, "tasks/s", None),
            ("  elections", elections, "", 0),
            ("  peak memory of a peer, relative to its idle size", growth, "x", MAX_GROWTH),
            ("  small tasks meanwhile, p50", statistics.median(latencies_ms), "ms", None),
            ("  small tasks meanwhile, max", max(latencies_ms), "ms", 1_000),
            ("  blobs on a peer's disk", stored_mb, "MB", None),
            ("  blobs on a peer's disk after a purge", disk_mb(), "MB", 0),
            ("  time until they were deleted", time.monotonic() - purged, "s", None),
        ):
            yield Measurement("large-tasks", name, value, unit, monitor.host, target)


def _run_client(urls: list[str], number: int, count: int) -> int:
    first, content = number % len(urls), os.urandom(TASK_BYTES - 16)
    with quorate.Client(urls[first:] + urls[:first]) as client:
        for _ in range(count):
            # The random prefix keeps the cluster from storing the content only once.
            if (size_bytes := client.run("bench.size", os.urandom(16) + content)) != TASK_BYTES:
                raise RuntimeError(f"the task received {size_bytes:,} bytes, expected {TASK_BYTES:,}")
    return count


def _find_term(cluster: BenchCluster) -> int:
    return max(int(cluster.status(name)["term"]) for name in IDS)


def _largest_blob_directory_mb(cluster: BenchCluster) -> float:
    sizes = dict.fromkeys(IDS, 0)
    for name in IDS:
        directory = cluster.directory / name / DIRECTORY_NAME
        # The scrubber stores its position once a run has lasted a minute, and a purge does not delete that file.
        for file in set(directory.rglob("*")) - {directory / SCRUB_POSITION_PATH}:
            with suppress(FileNotFoundError):
                sizes[name] += file.stat().st_size if file.is_file() else 0
    return max(sizes.values()) / 1e6
