"""Write downtime after `kill -9` of the leader."""

import http.client
import time
from collections.abc import Iterator

from bench.cases import BenchOptions
from bench.cluster import IDS, BenchCluster
from bench.measurement import Measurement
from bench.probes import monitor_host

NOOP = {"handler": "builtin.noop"}
TIMEOUT_HEADER = {"Quorate-Timeout": "10"}


def failover(options: BenchOptions) -> Iterator[Measurement]:
    durations = []
    with BenchCluster(options.directory) as cluster, monitor_host(options.directory) as monitor:
        for _ in range(options.choose(10, 3)):
            leader = cluster.leader()
            survivor = next(name for name in IDS if name != leader)
            _write(cluster, survivor)
            cluster.kill(leader)
            killed_at = time.perf_counter()
            while not _write(cluster, survivor):
                pass
            durations.append(time.perf_counter() - killed_at)
            cluster.start(leader)
            cluster.wait_until_ready()
    durations.sort()
    yield Measurement(
        "failover", "write downtime after kill -9 of the leader, p50", durations[len(durations) // 2], "s", monitor.host
    )
    yield Measurement("failover", f"  longest of {len(durations)}", durations[-1], "s", monitor.host, 2.0)


def _write(cluster: BenchCluster, name: str) -> bool:
    """Submit a task and wait for the response.

    The peer keeps the request open until a new leader is elected, so the measured downtime does not include a client's
    retry interval.
    """
    try:
        return cluster.request(name, "POST", "/v1/tasks", NOOP, TIMEOUT_HEADER)[0] == 201
    except (OSError, http.client.HTTPException):
        return False
