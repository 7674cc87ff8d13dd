"""Run tasks at a fixed rate below saturation, and measure the resources that the peers use.

Only one request is in flight at a time. Batching therefore does not depend on the speed of the host or on the number of
peers that share its cores, as it would at full load.
"""

import itertools
import time
from collections.abc import Callable, Sequence
from typing import NamedTuple

from bench.cluster import BenchCluster
from bench.http_client import JsonClient
from bench.probes import precise_cpu_s_of_tree
from bench.traffic import bytes_by_connection

SETTLE_S = 0.3
"""Time after the last request in which the peers finish their deferred replication and history writes."""
QUIET_S = 2.0
"""Time without requests after which a cluster counts as idle."""


class Usage(NamedTuple):
    """The resources that a cluster used in an interval."""

    duration_s: float
    cpu_s: dict[str, float]
    """CPU time of each peer and each worker, including its child processes."""
    raft_bytes: float

    @property
    def total_cpu_s(self) -> float:
        return sum(self.cpu_s.values())

    @property
    def cpu_percent(self) -> float:
        """The total CPU use as a percentage of one core."""
        return 100 * self.total_cpu_s / self.duration_s

    def above(self, idle: "Usage") -> "Usage":
        """Subtract the resources that the idle cluster would have used in the same time."""
        scale = self.duration_s / idle.duration_s
        cpu_s = {name: used_s - idle.cpu_s[name] * scale for name, used_s in self.cpu_s.items()}
        return Usage(self.duration_s, cpu_s, self.raft_bytes - idle.raft_bytes * scale)


class UsageMeter:
    """Measures the resources that a cluster uses from now on."""

    def __init__(self, cluster: BenchCluster) -> None:
        self._cluster = cluster
        self._bytes = bytes_by_connection(cluster.raft_ports.values())
        self._cpu_s = self._read_cpu_s()
        self._started = time.perf_counter()

    def read(self) -> Usage:
        cpu_s = {name: now_s - self._cpu_s[name] for name, now_s in self._read_cpu_s().items()}
        duration_s = time.perf_counter() - self._started
        return Usage(duration_s, cpu_s, (bytes_by_connection(self._cluster.raft_ports.values()) - self._bytes).total())

    def _read_cpu_s(self) -> dict[str, float]:
        cluster = self._cluster
        return {name: precise_cpu_s_of_tree(cluster.processes[name].pid) for name in (*cluster.peers, *cluster.workers)}


def measure_idle(clusters: Sequence[BenchCluster], duration_s: float) -> list[Usage]:
    meters = [UsageMeter(cluster) for cluster in clusters]
    time.sleep(duration_s)
    return [meter.read() for meter in meters]


def run_paced(requests: Sequence[Callable[[], object]], count: int, per_s: float) -> list[float]:
    """Call each function `count` times at `per_s` calls per second, and return the duration of every call in ms.

    The functions take turns at even intervals. A call that is late does not make the following ones start early.
    """
    durations_ms = []
    for request in list(requests) * count:
        started = time.perf_counter()
        request()
        duration_s = time.perf_counter() - started
        durations_ms.append(duration_s * 1000)
        time.sleep(max(0.0, 1 / (per_s * len(requests)) - duration_s))
    time.sleep(SETTLE_S)
    return durations_ms


class GroupClient:
    """Sends tasks to the peers of one Raft group in turn, so that results do not depend on which peer is the leader."""

    def __init__(self, cluster: BenchCluster, namespace: str) -> None:
        self._namespace = namespace
        self._clients = [JsonClient(cluster.ports[name]) for name in cluster.group(namespace)]
        self._rotation = itertools.cycle(self._clients)

    def run_tasks(self, count: int) -> None:
        """Run `count` no-op tasks with one request. Raises RuntimeError unless all of them succeed."""
        task = {"handler": "builtin.noop", "namespace": self._namespace}
        body = task if count == 1 else {"tasks": [task] * count}
        response = next(self._rotation).request("POST", "/v1/tasks", body, {"Prefer": "wait=30"})
        if [info["state"] for info in response.get("tasks", [response])] != ["succeeded"] * count:
            raise RuntimeError(f"a no-op task did not succeed; the response was {str(response)[:300]}")

    def warm_up(self) -> None:
        """Open the connections and start the workers."""
        for count in (100, 1):
            for _ in self._clients:
                self.run_tasks(count)

    def close(self) -> None:
        for client in self._clients:
            client.close()
