"""Measure the time to upload and commit the results of 10,000 tasks that a peer ran during a network partition."""

import time
from collections.abc import Iterator

import msgspec

from bench.cases import BenchOptions
from bench.cluster import IDS, BenchCluster, wait_until
from bench.measurement import Measurement
from bench.probes import monitor_host

TASK = {"handler": "builtin.noop", "partition": {"island": "run"}}
BATCH_SIZE = 500
RUN_TIMEOUT_S = 300.0
RECONCILE_TIMEOUT_S = 120.0


def islands(options: BenchOptions) -> Iterator[Measurement]:
    tasks = options.choose(10_000, 2_000)
    isolated, *others = IDS
    with BenchCluster(options.directory) as cluster:
        for name in others:
            cluster.kill(name)
        wait_until(lambda: _read_metric(cluster, isolated, "quorate_island_peers"), 15.0, f"{isolated} is an island")
        started = time.perf_counter()
        for _ in range(tasks // BATCH_SIZE):
            status, body = cluster.request(isolated, "POST", "/v1/tasks?accept=local", {"tasks": [TASK] * BATCH_SIZE})
            if status != 202:
                raise RuntimeError(f"submitting tasks to the isolated peer failed with HTTP status {status}: {body!r}")
        wait_until(
            lambda: _read_metric(cluster, isolated, "quorate_island_pending_uploads") >= tasks,
            RUN_TIMEOUT_S,
            "the isolated peer has run all tasks",
        )
        ran_s = time.perf_counter() - started
        with monitor_host(options.directory) as monitor:
            for name in others:
                cluster.start(name)
            wait_until(
                lambda: _is_reconciled(cluster, isolated, tasks), RECONCILE_TIMEOUT_S, "all results are reconciled"
            )
        durations = _phase_durations(cluster, isolated)
    host = monitor.host
    yield Measurement(
        "islands", f"{tasks:,} tasks accepted and run by an isolated peer", tasks / ran_s, "tasks/s", host
    )
    yield Measurement("islands", "  partition healed to first upload", durations["first_upload"], "s", host)
    yield Measurement("islands", "  partition healed to fully reconciled", durations["total"], "s", host, 10.0, "time")


def _read_metric(cluster: BenchCluster, name: str, metric: str) -> float:
    _, body = cluster.request(name, "GET", "/metrics")
    lines = [line.split() for line in body.decode().splitlines() if line.startswith(metric + " ")]
    return float(lines[0][1]) if lines else 0.0


def _is_reconciled(cluster: BenchCluster, name: str, tasks: int) -> bool:
    return (
        _read_metric(cluster, name, "quorate_island_pending_uploads") == 0
        and sum(_reconciled_counts(cluster, name)) >= tasks
    )


def _reconciled_counts(cluster: BenchCluster, name: str) -> list[int]:
    status, body = cluster.request(name, "GET", "/v1/reconciliations?phase=settled")
    return [item["results"] for item in msgspec.json.decode(body)["reconciliations"]] if status == 200 else []


def _phase_durations(cluster: BenchCluster, name: str) -> dict[str, float]:
    """Return the seconds spent in each phase of the largest upload of task results after the network partition."""
    _, body = cluster.request(name, "GET", "/v1/reconciliations?phase=settled")
    reconciliations = msgspec.json.decode(body)["reconciliations"]
    return dict(max(reconciliations, key=lambda item: int(item["results"]))["seconds"])
