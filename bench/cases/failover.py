"""How long nobody can write after `kill -9` of the leader."""

import http.client
import time
from collections.abc import Iterator

from bench.cases import BenchOptions
from bench.cluster import IDS, BenchCluster
from bench.measurement import Measurement
from bench.probes import monitor_host

NOOP = {"handler": "builtin.noop"}
TIMEOUT_HEADER = {"Quorate-Timeout": "10"}


def failover(run: BenchOptions) -> Iterator[Measurement]:
    took = []
    with BenchCluster(run.directory) as cluster, monitor_host(run.directory) as watching:
        for _ in range(run.choose(10, 3)):
            leader = cluster.leader()
            survivor = next(name for name in IDS if name != leader)
            _write(cluster, survivor)
            cluster.kill(leader)
            killed = time.perf_counter()
            while not _write(cluster, survivor):
                pass
            took.append(time.perf_counter() - killed)
            cluster.start(leader)
            cluster.wait_until_ready()
    took.sort()
    yield Measurement(
        "failover", "kill -9 of the leader to the next 201, p50", took[len(took) // 2], "s", watching.host
    )
    yield Measurement("failover", f"  longest of {len(took)}", took[-1], "s", watching.host, 2.0)


def _write(cluster: BenchCluster, name: str) -> bool:
    """The request waits inside the peer until there is a leader, so its answer is the first possible one."""
    try:
        return cluster.request(name, "POST", "/v1/tasks", NOOP, TIMEOUT_HEADER)[0] == 201
    except (OSError, http.client.HTTPException):
        return False
