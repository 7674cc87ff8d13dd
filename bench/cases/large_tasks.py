"""Memory and disk use after eight clients have run 5,000 tasks with 200 KB of arguments and results each."""

import base64
import os
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import quorate
from bench.cases import BenchOptions
from bench.cluster import IDS, BenchCluster
from bench.measurement import Measurement
from bench.probes import monitor_host, resident_mb, resident_mb_of_tree
from quorate.consensus.protocol.commands import Limits

CLIENTS = 8
RANDOM_BYTES = 150_000
"""This is 200 KB in Base64."""
IDLE_S = 2.0
"""The idle time before the baseline is measured. The peers and their first workers are ready before it begins."""
SETTLE_S = 10.0
"""The time that peers get to free memory after the load. It is part of the target, so the case must not wait longer."""
TIMEOUT_S = 120.0
MAX_GROWTH = 3.0
MAX_HISTORY_MB = 1.05 * Limits().history_bytes / 1e6


def large_tasks(options: BenchOptions) -> Iterator[Measurement]:
    count = options.choose(5_000, 1_000)
    with BenchCluster(options.directory) as cluster:
        time.sleep(IDLE_S)
        processes = [cluster.processes[name].pid for name in IDS]
        idle = {process: (resident_mb(process), resident_mb_of_tree(process)) for process in processes}
        with monitor_host(options.directory) as monitor, ThreadPoolExecutor(CLIENTS) as pool:
            list(pool.map(lambda number: _run_client(cluster.urls, number, count // CLIENTS), range(CLIENTS)))
        time.sleep(SETTLE_S)
        alone = max(resident_mb(process) / idle[process][0] for process in processes)
        with_workers = max(resident_mb_of_tree(process) / idle[process][1] for process in processes)
        history = max(_disk_mb(cluster.directory / name, "history.*") for name in IDS)
        raft = max(sum(_disk_mb(cluster.directory / name, files) for files in ("wal-*", "snap*")) for name in IDS)
        for name, value, unit, target in (
            (f"largest peer {SETTLE_S:g} s after {count:,} tasks (RSS)", max(map(resident_mb, processes)), "MB", None),
            ("  relative to its idle size", alone, "x", MAX_GROWTH),
            ("  relative to its idle size, with workers", with_workers, "x", MAX_GROWTH),
            ("history on disk", history, "MB", MAX_HISTORY_MB),
            ("Raft log and snapshots on disk", raft, "MB", None),
        ):
            yield Measurement("large-tasks", name, value, unit, monitor.host, target)


def _run_client(urls: list[str], number: int, count: int) -> None:
    first = number % len(urls)
    with quorate.Client(urls[first:] + urls[:first], timeout=TIMEOUT_S) as client:
        for _ in range(count):
            client.submit("builtin.echo", {"data": base64.b64encode(os.urandom(RANDOM_BYTES)).decode()}).result()


def _disk_mb(directory: Path, pattern: str) -> float:
    size = 0
    for file in directory.glob(pattern):
        with suppress(FileNotFoundError):
            size += file.stat().st_size
    return size / 1e6
