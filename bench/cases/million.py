"""Memory use, stability, latency and restart times of a cluster with 1,000,000 waiting tasks."""

import statistics
import time
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

import quorate
from bench.cases import BenchOptions
from bench.cluster import IDS, INSTRUMENTED, BenchCluster, wait_until
from bench.measurement import HostCapacity, Measurement
from bench.probes import HostMonitor, monitor_host, resident_mb
from quorate.consensus.storage.snapshot import snapshot_index

CASE = "million"
STREAM_TASKS = 20_000
"""Tasks per call of `submit_many`, which keeps all of its requests in the client's memory."""
PROBES = 300
PAGE_TASKS = 1_000
PAUSED_QUEUE = "paused"
STATES = ("ready", "scheduled", "held", "blocked")
MAX_TASK_BYTES = 800
SETTLE_S = 2.0
TIMEOUT_S = 900.0


class ListedTask(msgspec.Struct, gc=False):
    id: str
    state: str
    args: Any


class TaskPage(msgspec.Struct):
    tasks: list[ListedTask]
    cursor: str | None = None


def million(options: BenchOptions) -> Iterator[Measurement]:
    count = options.choose(1_000_000, 100_000)
    # The backlog alone reaches the default limit, which would leave no room for the tasks that measure latency.
    limits = {"live_tasks": 1_100_000}
    with BenchCluster(options.directory, INSTRUMENTED, settings={"limits": limits}) as cluster:
        with quorate.Client(cluster.urls, timeout=TIMEOUT_S) as client:
            with monitor_host(options.directory) as monitor:
                idle_ms = _latency_ms(client)
            yield Measurement(CASE, "submit to result without a backlog, p50", idle_ms, "ms", monitor.host)
            idle_mb = {name: resident_mb(cluster.processes[name].pid) for name in IDS}
            term = _term(cluster)

            with monitor_host(options.directory) as monitor:
                _reset_lag(cluster)
                started = time.perf_counter()
                ids = _submit_backlog(client, count)
                rate = count / (time.perf_counter() - started)
                yield from measure_lag(CASE, cluster, monitor, f"event-loop lag while submitting {count:,} tasks")
            yield Measurement(CASE, "submission rate", rate, "tasks/s", monitor.host)
            yield from _measure_memory(cluster, idle_mb, count, "after submission", monitor.host)

            with monitor_host(options.directory) as monitor:
                busy_ms = _latency_ms(client)
            yield Measurement(CASE, "submit to result beside the backlog, p50", busy_ms, "ms", monitor.host)

        with monitor_host(options.directory) as monitor:
            snapshot_everywhere(cluster, TIMEOUT_S)
            yield from measure_lag(CASE, cluster, monitor, "event-loop lag during snapshots")
        snapshots = max(cluster.control(name, "state")["snapshots"] for name in IDS)
        yield Measurement(CASE, "snapshots taken by one peer", snapshots, "", monitor.host)
        yield Measurement(CASE, "snapshot size", _snapshot_mb(cluster), "MB", monitor.host)
        peak_mb = max(resident_mb(cluster.processes[name].pid, peak=True) for name in IDS)
        yield Measurement(CASE, "peak memory of the largest peer", peak_mb, "MB", monitor.host)

        yield _measure_restart(options, cluster, [cluster.follower()], "one follower")
        yield Measurement(CASE, "leader changes so far (Raft terms)", _term(cluster) - term, "", monitor.host, 0)
        yield _measure_restart(options, cluster, IDS, "all peers")
        yield from _measure_memory(cluster, idle_mb, count, "after the restart", monitor.host)
        _verify_backlog(cluster, ids)
        yield Measurement(CASE, "tasks verified after the restart", len(ids), "", monitor.host)


def _submit_backlog(client: quorate.Client, count: int) -> list[str]:
    """Submit tasks in each of the four waiting states in turn, and return their IDs."""
    client.pause("queue", f"default/{PAUSED_QUEUE}")
    ids = [client.submit(_request(0, {"held": True})).id]
    options: dict[str, dict[str, Any]] = {
        "ready": {"queue": PAUSED_QUEUE},
        "scheduled": {"delay": 86_400},
        "held": {"held": True},
        "blocked": {"after": [ids[0]]},
    }
    while len(ids) < count:
        numbers = range(len(ids), min(count, len(ids) + STREAM_TASKS))
        handles = client.submit_many(_request(number, options[_state_of(number)]) for number in numbers)
        ids += [handle.id for handle in handles]
    return ids


def _request(number: int, options: dict[str, Any]) -> dict[str, Any]:
    return {"handler": "builtin.noop", "args": {"number": number}, **options}


def _state_of(number: int) -> str:
    return STATES[number % len(STATES)] if number else "held"


def _latency_ms(client: quorate.Client) -> float:
    durations = []
    for _ in range(PROBES):
        started = time.perf_counter()
        client.submit("builtin.noop").result()
        durations.append(time.perf_counter() - started)
    return statistics.median(durations) * 1000


def _term(cluster: BenchCluster) -> int:
    return int(max(cluster.control(name, "state")["term"] for name in IDS))


def _reset_lag(cluster: BenchCluster) -> None:
    for name in IDS:
        cluster.control(name, "lag")


def _snapshot_mb(cluster: BenchCluster) -> float:
    files = [file for file in (cluster.directory / IDS[0]).iterdir() if snapshot_index(file.name) is not None]
    return max(files).stat().st_size / 1e6


def _measure_memory(
    cluster: BenchCluster, idle_mb: dict[str, float], count: int, when: str, host: HostCapacity
) -> Iterator[Measurement]:
    time.sleep(SETTLE_S)
    used_mb = {name: resident_mb(cluster.processes[name].pid) for name in IDS}
    task_bytes = max(used_mb[name] - idle_mb[name] for name in IDS) * 1e6 / count
    yield Measurement(CASE, f"memory per task {when} (RSS growth)", task_bytes, "bytes", host, MAX_TASK_BYTES)
    yield Measurement(CASE, "  largest peer", max(used_mb.values()), "MB", host)


def _measure_restart(options: BenchOptions, cluster: BenchCluster, names: Sequence[str], label: str) -> Measurement:
    with monitor_host(options.directory) as monitor:
        for name in names:
            cluster.kill(name)
        started = time.perf_counter()
        for name in names:
            cluster.start(name)
        wait_until(lambda: all(map(cluster.is_ready, names)), TIMEOUT_S, f"{label} ready")
        duration_s = time.perf_counter() - started
    return Measurement(CASE, f"time until ready after kill -9 of {label}", duration_s, "s", monitor.host)


def _verify_backlog(cluster: BenchCluster, ids: list[str]) -> None:
    """Check the ID, state and arguments of every task on one peer, and that all peers have the same state."""
    missing = dict(enumerate(ids))
    for task in _list_tasks(cluster):
        if task.state in STATES:
            number = task.args["number"]
            if (task.id, task.state) != (missing.pop(number, None), _state_of(number)):
                raise RuntimeError(f"task number {number} changed during the restart: {task}")
    if missing:
        raise RuntimeError(f"{len(missing):,} tasks were lost, including {next(iter(missing.values()))}")
    wait_until(lambda: _have_equal_state(cluster), TIMEOUT_S, "equal state hashes")


def _list_tasks(cluster: BenchCluster) -> Iterator[ListedTask]:
    """List all tasks with large pages, and decode only the fields to verify."""
    decode = msgspec.json.Decoder(TaskPage).decode
    path = first_path = f"/v1/tasks?limit={PAGE_TASKS}"
    while True:
        page = decode(cluster.request(IDS[0], "GET", path)[1])
        yield from page.tasks
        if page.cursor is None:
            return
        path = f"{first_path}&cursor={page.cursor}"


def _have_equal_state(cluster: BenchCluster) -> bool:
    hashes = {cluster.status(name).get("state_hash") for name in IDS}
    return len(hashes) == 1 and None not in hashes


def measure_lag(case: str, cluster: BenchCluster, monitor: HostMonitor, name: str) -> Iterator[Measurement]:
    lags = [cluster.control(peer, "lag") for peer in IDS]
    monitor.close()
    yield Measurement(case, f"{name}, max", max(lag["max"] for lag in lags), "ms", monitor.host, 100, "time")
    yield Measurement(case, "  longest CPU burst", max(lag["busy_max"] for lag in lags), "ms", monitor.host)
    yield Measurement(case, "  longest garbage collection", max(lag["gc_max"] for lag in lags), "ms", monitor.host)


def snapshot_everywhere(cluster: BenchCluster, timeout_s: float) -> None:
    for peer in IDS:
        cluster.control(peer, "lag")
    before = {peer: cluster.control(peer, "state")["snapshots"] for peer in IDS}
    for peer in IDS:
        cluster.control(peer, "snapshot")
    for peer in IDS:
        wait_until(
            lambda peer=peer: cluster.control(peer, "state")["snapshots"] > before[peer],  # type: ignore[misc]
            timeout_s,
            "a snapshot",
        )
