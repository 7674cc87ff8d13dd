"""Workers (`quorate worker`) beside peers that do not have the application: their turnover, cost and start."""

import math
import signal
import statistics
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import msgspec

import quorate
from bench import ledger
from bench.cases import BenchOptions
from bench.cases.group_size import Values
from bench.cases.reloads import SteadyLoad
from bench.cluster import IDS, READY_TIMEOUT_S, BenchCluster, wait_until
from bench.measurement import Measurement
from bench.paced_load import QUIET_S, SETTLE_S, GroupClient, Usage, UsageMeter, measure_idle, run_paced
from bench.probes import monitor_host, pss_mb

MODULES = ("bench.handlers", "bench.ledger")
TIMEOUT_S = 120.0
POLL_S = 0.2
KILL_EVERY = 3
BATCH_TASKS = 1_000
SINGLE_TASKS_PER_S = 15.0
MAX_START_RATIO = 1.5


def _time_first_task(cluster: BenchCluster, client: quorate.Client, name: str, variables: Mapping[str, str]) -> float:
    """Start a worker, and return the seconds until it starts a waiting task that no other worker may run."""
    handle = client.submit({"handler": "bench.timestamp", "where": {"label:name": name}})
    started_at = time.time()
    cluster.start_worker(name, MODULES, variables)
    return float(handle.result(TIMEOUT_S)) - started_at


def _declare_handlers(cluster: BenchCluster) -> None:
    """Run a worker once, so that the cluster knows the handlers and the files of the application are cached."""
    cluster.start_worker("first", MODULES)
    cluster.wait_for_worker("first")
    cluster.stop("first")


# --- Turnover


def worker_churn(options: BenchOptions) -> Iterator[Measurement]:
    """Start workers one after another under a steady load, kill a third of them, and stop the others with SIGTERM."""
    count = options.size or options.choose(200, 30)
    at_once = min(options.choose(20, 6), max(2, count // 2))
    with tempfile.TemporaryDirectory(dir=options.directory) as directory:
        book = ledger.Ledger(Path(directory).absolute() / "ledger")
        cluster = BenchCluster(options.directory)
        with cluster, quorate.Client(cluster.urls) as client, monitor_host(options.directory) as monitor:
            rows = list(_Churn(cluster, client, book).run(count, at_once))
    for name, value, unit, target in rows:
        yield Measurement("worker-churn", name, value, unit, monitor.host, target)


_Row = tuple[str, float, str, float | None]
"""The name, value, unit and target of a measurement."""


class _Churn:
    def __init__(self, cluster: BenchCluster, client: quorate.Client, book: ledger.Ledger) -> None:
        self._cluster = cluster
        self._client = client
        self._ledger = book
        self._serving: list[str] = []
        """The workers that have not been signalled, oldest first."""
        self._stopped: list[str] = []
        self._killed_at: dict[str, float] = {}
        self._member_ids: set[str] = set()
        self._first_task_s: list[float] = []

    def run(self, count: int, at_once: int) -> Iterator[_Row]:
        cluster = self._cluster
        _declare_handlers(cluster)
        before = {peer: cluster.status(peer) for peer in IDS}
        with closing(SteadyLoad(self._client, "ledger", ledger.MIX)) as load:
            for number in range(count):
                if len(self._serving) == at_once:
                    for _ in range(max(1, at_once // 4)):
                        self._end(self._wait_for_busy_worker())
                wait_until(lambda: len(cluster.workers) < at_once, TIMEOUT_S, "a worker has exited", POLL_S)
                self._start(f"w{number}")
        with suppress(TimeoutError):  # The audit reports the work that remains.
            wait_until(self._is_idle, TIMEOUT_S, "all tasks have ended", POLL_S)
        for name in list(self._serving):
            self._end(name)
        yield f"{count} workers, {at_once} at once: killed", len(self._killed_at), "", None
        yield from self._check_work(load)
        yield from self._check_departures()
        after = {peer: cluster.status(peer) for peer in IDS}
        restarts = sum(after[peer].get("incarnation") != before[peer]["incarnation"] for peer in IDS)
        yield "voters that exited or restarted", restarts, "", 0
        yield "elections", max(after[peer].get("term", 0) - before[peer]["term"] for peer in IDS), "", None
        yield "start of a worker to its first task, p50", statistics.median(self._first_task_s), "s", None
        yield "start of a worker to its first task, max", max(self._first_task_s), "s", None

    def _start(self, name: str) -> None:
        """Return only when the worker runs tasks. Concurrent starts would mostly measure their wait for a core."""
        variables = {ledger.FILE_VARIABLE: str(self._ledger.file), ledger.WORKER_VARIABLE: name}
        self._first_task_s.append(_time_first_task(self._cluster, self._client, name, variables))
        self._serving.append(name)
        self._member_ids |= {member.id for member in self._client.cluster().peers} - set(IDS)

    def _wait_for_busy_worker(self) -> str:
        """Return the oldest worker that is running a handler, so that its departure has something to interrupt."""
        busy: list[str] = []

        def find() -> list[str]:
            # Only first runs count. A task that several kills pursued would be held as their suspected cause.
            workers = {runs[0].worker for runs in self._ledger.read().values() if runs[0].ended_at == math.inf}
            busy[:] = [name for name in self._serving if name in workers]
            return busy

        wait_until(find, TIMEOUT_S, "a worker is running a handler", POLL_S)
        return busy[0]

    def _end(self, name: str) -> None:
        self._serving.remove(name)
        if (len(self._stopped) + len(self._killed_at)) % KILL_EVERY:
            self._stopped.append(name)
            self._cluster.processes[name].send_signal(signal.SIGTERM)
        else:
            self._killed_at[name] = time.monotonic()
            self._cluster.kill(name)

    def _is_idle(self) -> bool:
        return all(self._cluster.status(peer).get("live_tasks") == 0 for peer in IDS)

    def _check_work(self, load: SteadyLoad) -> Iterator[_Row]:
        expected = {work for name in load.names for work in ledger.list_work(name)}
        audit = ledger.audit(self._ledger.read(), expected, self._killed_at)
        unsuccessful = sum(handle.info().state != "succeeded" for handle in load.handles)
        yield f"failed submissions out of {len(load.handles) + load.failed_count:,}", load.failed_count, "", 0
        yield "tasks and workflows that did not succeed", unsuccessful, "", 0
        yield f"lost handlers and steps out of {len(expected):,}", len(audit.lost), "", 0
        yield "repeated runs that a kill had interrupted", len(audit.interrupted), "", None
        yield "other repeated runs", len(audit.repeated), "", 0

    def _check_departures(self) -> Iterator[_Row]:
        cluster = self._cluster
        failed_exits = sum(cluster.processes.wait(name, TIMEOUT_S) != 0 for name in self._stopped)
        yield "workers that exited with an error after SIGTERM", failed_exits, "", 0

        def count_members() -> int:
            return max(len(cluster.status(peer).get("peers", ())) for peer in IDS)

        with suppress(TimeoutError):
            wait_until(lambda: count_members() == len(IDS), READY_TIMEOUT_S, "the workers are removed", POLL_S)
        yield "members afterwards", count_members(), "", len(IDS)
        health = [msgspec.json.decode(cluster.request(peer, "GET", "/v1/health")[1]) for peer in IDS]
        kinds = sorted({problem["kind"] for each in health for problem in each["problems"]})
        yield " ".join(["health problems afterwards", *kinds]), len(kinds), "", 0
        metrics = "".join(cluster.request(peer, "GET", "/metrics")[1].decode() for peer in IDS)
        yield "workers that still have metrics", sum(member in metrics for member in self._member_ids), "", 0


# --- Cost


def worker_count(options: BenchOptions) -> Iterator[Measurement]:
    """Measure the throughput and the CPU time per task of three voters with 1, 5 and 20 workers."""
    with monitor_host(options.directory) as monitor:
        results = measure_counts(options.directory, (1, 5, 20), options.choose(10_000, 2_000), options.choose(5, 1))
    for count, values in results.items():
        for (name, unit), value in values.items():
            yield Measurement("worker-count", f"{count} worker(s): {name}", value, unit, monitor.host)


def measure_counts(directory: Path, counts: Sequence[int], tasks: int, rounds: int) -> dict[int, Values]:
    """Add workers until there are as many as each count in turn, and return the medians of the rounds for each."""
    results: dict[int, Values] = {}
    with BenchCluster(directory) as cluster, quorate.Client(cluster.urls) as client:
        for count in counts:
            for number in range(len(cluster.workers), count):
                cluster.start_worker(f"w{number}", MODULES)
                cluster.wait_for_worker(f"w{number}")
            _run_bulk(client, min(tasks, BATCH_TASKS))
            runs = [_measure_round(cluster, client, tasks) for _ in range(rounds)]
            results[count] = {key: statistics.median(run[key] for run in runs) for key in runs[0]}
    return results


def _run_bulk(client: quorate.Client, tasks: int) -> None:
    if list(client.map("bench.echo", range(tasks))) != list(range(tasks)):
        raise RuntimeError("a task returned a wrong result")


def _measure_round(cluster: BenchCluster, client: quorate.Client, tasks: int) -> Values:
    """Measure the idle cluster, single tasks below saturation, and a bulk submission at full speed."""
    time.sleep(QUIET_S)
    leader = cluster.leader()
    (idle,) = measure_idle([cluster], QUIET_S)
    singles = max(10, tasks // 100)
    meter = UsageMeter(cluster)
    durations_ms = run_paced([partial(client.run, "bench.echo", 0)], singles, SINGLE_TASKS_PER_S)
    paced = meter.read().above(idle)
    meter = UsageMeter(cluster)
    started = time.perf_counter()
    _run_bulk(client, tasks)
    rate = tasks / (time.perf_counter() - started)
    time.sleep(SETTLE_S)
    bulk = meter.read().above(idle)
    pids = [cluster.processes[name].pid for name in cluster.workers]
    return {
        ("bulk, throughput", "tasks/s"): rate,
        **_describe_cpu("bulk", bulk, tasks, leader),
        ("single tasks, submit to result, p50", "ms"): statistics.median(durations_ms),
        **_describe_cpu("single tasks", paced, singles, leader),
        ("idle CPU, total", "% core"): idle.cpu_percent,
        ("idle CPU, leader", "% core"): 100 * idle.cpu_s[leader] / idle.duration_s,
        ("memory (PSS) per worker", "MB"): pss_mb(pids) / len(pids),
    }


def _describe_cpu(workload: str, usage: Usage, tasks: int, leader: str) -> Values:
    workers_s = [used_s for name, used_s in usage.cpu_s.items() if name not in IDS]
    return {
        (f"{workload}, CPU per task, total", "ms"): 1000 * usage.total_cpu_s / tasks,
        (f"{workload}, CPU per task, leader", "ms"): 1000 * usage.cpu_s[leader] / tasks,
        (f"{workload}, CPU per task, mean worker", "ms"): 1000 * statistics.mean(workers_s) / tasks,
        (f"{workload}, leader's share of the CPU", "%"): 100 * usage.cpu_s[leader] / usage.total_cpu_s,
    }


# --- Start


def worker_start(options: BenchOptions) -> Iterator[Measurement]:
    """Compare a worker's time to its first task on two lone peers, one of which has run a million tasks.

    The tasks really run, and no snapshot is forced, so the worker receives the state and the log that they leave. More
    tasks run before each further round, so that the rounds meet the log at different distances from its last snapshot.
    """
    count = options.size or options.choose(1_000_000, 100_000)
    rounds = 9 if count >= 100_000 else 2
    create = partial(BenchCluster, options.directory, peers=IDS[:1])
    empty_s: list[float] = []
    full_s: list[float] = []
    with create() as empty, create() as full:
        for cluster in (empty, full):
            _declare_handlers(cluster)
        _run_noops(full, count)
        finished = full.status(IDS[0])["ended"]
        with monitor_host(options.directory) as monitor:
            for number in range(rounds):
                if number:
                    _run_noops(full, count // 140)
                time.sleep(QUIET_S)
                turns = [(empty, empty_s), (full, full_s)]
                for cluster, durations_s in reversed(turns) if number % 2 else turns:
                    with quorate.Client(cluster.urls) as client:
                        durations_s.append(_time_first_task(cluster, client, f"w{number}", {}))
                    cluster.stop(f"w{number}")
    ratios = [long_s / short_s for long_s, short_s in zip(full_s, empty_s, strict=True)]
    for name, value, unit, target in (
        ("finished tasks", finished, "", None),
        ("start to first task in an empty cluster, p50", statistics.median(empty_s), "s", None),
        ("start to first task after the finished tasks, p50", statistics.median(full_s), "s", None),
        (f"ratio, median of {rounds} pairs", statistics.median(ratios), "x", MAX_START_RATIO),
        ("ratio, highest", max(ratios), "x", None),
    ):
        yield Measurement("worker-start", name, value, unit, monitor.host, target)


def _run_noops(cluster: BenchCluster, count: int) -> None:
    with closing(GroupClient(cluster, "default")) as client:
        for first in range(0, count, BATCH_TASKS):
            client.run_tasks(min(BATCH_TASKS, count - first))
