"""What it takes to reconcile: one peer of three has run 10,000 tasks by itself, and the others come back."""

import time
from collections.abc import Iterator

import msgspec

from bench.cases import BenchOptions
from bench.cluster import IDS, BenchCluster, wait_until
from bench.measurement import Measurement
from bench.probes import monitor_host

TASK = {"handler": "builtin.noop", "island": "run"}
BATCH_SIZE = 500
RUN_TIMEOUT_S = 300.0
RECONCILE_TIMEOUT_S = 120.0


def islands(run: BenchOptions) -> Iterator[Measurement]:
    tasks = run.choose(10_000, 2_000)
    alone, *others = IDS
    with BenchCluster(run.directory) as cluster:
        for name in others:
            cluster.kill(name)
        wait_until(lambda: _read_metric(cluster, alone, "quorate_island_peers"), 15.0, f"{alone} is an island")
        began = time.perf_counter()
        for _ in range(tasks // BATCH_SIZE):
            status, said = cluster.request(alone, "POST", "/v1/tasks?accept=local", {"tasks": [TASK] * BATCH_SIZE})
            if status != 202:
                raise RuntimeError(f"a request for the outbox was answered {status}: {said!r}")
        wait_until(
            lambda: _read_metric(cluster, alone, "quorate_island_untold") >= tasks, RUN_TIMEOUT_S, "the island ran all"
        )
        ran_s = time.perf_counter() - began
        with monitor_host(run.directory) as watching:
            for name in others:
                cluster.start(name)
            wait_until(lambda: _is_reconciled(cluster, alone, tasks), RECONCILE_TIMEOUT_S, "all of it is in the log")
        told = _phase_durations(cluster, alone)
    machine = watching.host
    yield Measurement(
        "islands", f"{tasks:,} tasks that a peer took in and ran alone", tasks / ran_s, "tasks/s", machine
    )
    yield Measurement("islands", "  end of the cut to the first that the log heard", told["heard"], "s", machine)
    yield Measurement(
        "islands", "  end of the cut to all of them reconciled", told["total"], "s", machine, 10.0, "time"
    )


def _read_metric(cluster: BenchCluster, name: str, metric: str) -> float:
    _, body = cluster.request(name, "GET", "/metrics")
    lines = [line.split() for line in body.decode().splitlines() if line.startswith(metric + " ")]
    return float(lines[0][1]) if lines else 0.0


def _is_reconciled(cluster: BenchCluster, name: str, tasks: int) -> bool:
    return _read_metric(cluster, name, "quorate_island_untold") == 0 and sum(_reconciled_counts(cluster, name)) >= tasks


def _reconciled_counts(cluster: BenchCluster, name: str) -> list[int]:
    status, body = cluster.request(name, "GET", "/v1/reconciliations?phase=settled")
    return [one["deeds"] for one in msgspec.json.decode(body)["reconciliations"]] if status == 200 else []


def _phase_durations(cluster: BenchCluster, name: str) -> dict[str, float]:
    """How long each step of the largest took."""
    _, body = cluster.request(name, "GET", "/v1/reconciliations?phase=settled")
    found = msgspec.json.decode(body)["reconciliations"]
    return dict(max(found, key=lambda one: int(one["deeds"]))["seconds"])
