"""The cost of tasks, commits and idle time in one Raft group of 3, 5, 9 and 15 voters."""

import statistics
import time
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

from bench.cases import BenchOptions
from bench.cluster import BenchCluster
from bench.http_client import JsonClient
from bench.measurement import Measurement
from bench.paced_load import QUIET_S, GroupClient, UsageMeter, measure_idle, run_paced
from bench.probes import monitor_host, pss_mb, resident_mb

SIZES = (3, 5, 9, 15)
WORKLOADS = (("single tasks", 1, 45, 15.0), ("batches of 100", 100, 15, 3.0))
"""The name, tasks per request, number of requests and requests per second. Two cores sustain these with 15 peers."""
COMMITS = 60
COMMITS_PER_S = 30.0

Values = dict[tuple[str, str], float]
"""Measured values by name and unit."""


def group_size(options: BenchOptions) -> Iterator[Measurement]:
    runs: dict[int, list[Values]] = {size: [] for size in SIZES}
    with monitor_host(options.directory) as monitor:
        for repetition in range(options.choose(3, 1)):
            # The sizes take turns, so that a change in the host's speed affects all of them.
            for size in reversed(SIZES) if repetition % 2 else SIZES:
                runs[size].append(measure_group(options.directory, size))
    for size, values in runs.items():
        for name, unit in values[0]:
            median = statistics.median(run[name, unit] for run in values)
            yield Measurement("group-size", f"{size} peers: {name}", median, unit, monitor.host)


def measure_group(directory: Path, size: int) -> Values:
    """Start a group of `size` voters and measure it once. The values per task do not include the idle cost."""
    with (
        BenchCluster(directory, peers=[f"p{n}" for n in range(size)]) as cluster,
        closing(GroupClient(cluster, "default")) as client,
    ):
        client.warm_up()
        time.sleep(QUIET_S)
        leader = cluster.leader()
        term = cluster.status(leader)["term"]
        (idle,) = measure_idle([cluster], 3.0)
        values: Values = {
            ("idle CPU, total", "% core"): idle.cpu_percent,
            ("idle CPU, leader", "% core"): 100 * idle.cpu_s[leader] / idle.duration_s,
            ("idle traffic between peers", "KB/s"): idle.raft_bytes / 1e3 / idle.duration_s,
        }
        for name, batch, requests, per_s in WORKLOADS:
            meter = UsageMeter(cluster)
            durations_ms = run_paced([partial(client.run_tasks, batch)], requests, per_s)
            usage, tasks = meter.read().above(idle), batch * requests
            total_ms, leader_ms = 1000 * usage.total_cpu_s / tasks, 1000 * usage.cpu_s[leader] / tasks
            values |= {
                (f"{name}, CPU per task, total", "ms"): total_ms,
                (f"{name}, CPU per task, leader", "ms"): leader_ms,
                (f"{name}, CPU per task, mean follower", "ms"): (total_ms - leader_ms) / (size - 1),
                (f"{name}, traffic per task", "bytes"): usage.raft_bytes / tasks,
                (f"{name}, submit to result, p50", "ms"): statistics.median(durations_ms),
            }
        with closing(JsonClient(cluster.ports[leader])) as writer:
            commits_ms = run_paced([partial(writer.request, "PUT", "/v1/kv/bench", 1)], COMMITS, COMMITS_PER_S)
        pids = [cluster.processes[name].pid for name in cluster.peers]
        return values | {
            ("commit through the leader, p50", "ms"): statistics.median(commits_ms),
            ("resident memory per peer", "MB"): statistics.mean(map(resident_mb, pids)),
            ("memory (PSS) per peer, with its workers", "MB"): pss_mb(pids) / len(pids),
            ("elections", ""): cluster.status(leader)["term"] - term,
        }
