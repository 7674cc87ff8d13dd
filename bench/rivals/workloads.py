"""The workloads, which are the same for every system. Each one checks the results of its tasks."""

import cProfile
import functools
import os
import statistics
import time
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import quorate
from bench.cases.rolling_restart import OpenLoopLoad
from bench.cluster import READY_TIMEOUT_S, BenchCluster, wait_until
from bench.probes import precise_cpu_s_of_tree, read_counters
from bench.rivals.apps.work import sum_squares
from bench.rivals.calls import TOGGLE, count_calls
from bench.rivals.systems import Engine, System

WARM_UP_TASKS = 20
SETTLE_S = 2.0
IDLE_S = 3.0
LATENCY_S = 2.0
LOOP_TASKS = 600
PIPELINE_TASKS = 3_000
THREADS = 16
THREAD_TASKS = 800
COUNTED_TASKS = 200
WORKFLOWS = 100
WORKFLOW_STEPS = 10
SINGLE_WORKFLOWS = 21
SLOW_STEPS = 2
PARENT_WORKFLOWS = 50
SIGNALLED_WORKFLOWS = 11
QUICK_SIGNALLED_WORKFLOWS = 3
SIGNAL_VALUE = 1
WAITING_TIMEOUT_S = 300.0
WAITING_POLL_S = 0.5
REJOIN_TASKS_PER_S = 100
BULK_TASKS = 3_000
CHAIN_LENGTH = 100
CPU_TASKS = 300
ARGUMENT_TASKS = 400
ARGUMENT_BYTES = 50_000
LARGE_TASKS = 40
LARGE_BYTES = 5_000_000
REPEATS = 3
REPEAT_S = 1.5
"""A workload is not repeated once it has run for this long."""
QUICK_DIVISOR = 4
IDLE_ROWS = ("idle-writes", "idle-cpu", "idle-memory")


class WrongResultError(Exception):
    """A system lost a task or returned an unexpected result."""


class Workloads:
    """Measures one running task queue. With `quick`, the workloads are shorter and are not repeated."""

    def __init__(self, system: System, *, quick: bool) -> None:
        self._system = system
        self._divisor = QUICK_DIVISOR if quick else 1
        self._repeats = 1 if quick else REPEATS
        self._loop_per_s = functools.cache(self._measure_loop)

    def measure(self, rows: Collection[str]) -> dict[str, float]:
        """Return the value of each named row. The workloads always run in the same order."""
        check_results(self._run_loop(self._system.noop, WARM_UP_TASKS), [1] * WARM_UP_TASKS)
        values = {"start-cpu": sum(precise_cpu_s_of_tree(server.pid) for server in self._system.servers.values())}
        if any(row in rows for row in IDLE_ROWS):
            values |= self._measure_idle()
        workloads: dict[str, Callable[[], float]] = {
            "latency": self._latency_ms,
            "loop": self._loop_per_s,
            "pipeline": self._loop_per_s if self._system.cluster is None else self._pipeline_per_s,
            "threads": self._threads_per_s,
            "bulk": self._bulk_per_s,
            "chain": self._chain_s,
            "cpu": self._cpu_per_s,
            "arguments": self._arguments_per_s,
            "large": self._large_per_s,
        }
        values |= {row: workload() for row, workload in workloads.items() if row in rows}
        if self._system.cluster is not None and "calls" in rows:
            values["calls"] = self._calls_per_task(self._system.cluster)
        if self._system.cluster is not None and "rejoin" in rows:
            values["rejoin"] = _rejoin_s(self._system.cluster)
        return {row: values[row] for row in rows}

    def _measure_idle(self) -> dict[str, float]:
        roots = [server.pid for server in self._system.servers.values()]
        time.sleep(SETTLE_S)  # The delayed writes of the warm-up are not idle writes.
        duration_s = IDLE_S / self._divisor
        cpu_s, written_bytes = sum(map(precise_cpu_s_of_tree, roots)), sum(read_counters(roots, "io", "write_bytes"))
        time.sleep(duration_s)
        return {
            "idle-writes": (sum(read_counters(roots, "io", "write_bytes")) - written_bytes) / 1e3 / duration_s,
            "idle-cpu": (sum(map(precise_cpu_s_of_tree, roots)) - cpu_s) * 100 / duration_s,
            "idle-memory": sum(read_counters(roots, "smaps_rollup", "Pss")) * 1024 / 1e6,
        }

    def _latency_ms(self) -> float:
        durations_s = []
        until = time.monotonic() + LATENCY_S / self._divisor
        while time.monotonic() < until:
            durations_s.append(_time_s(lambda: self._run_loop(self._system.noop, 1), [1]))
        return statistics.median(durations_s) * 1000

    def _measure_loop(self) -> float:
        count = LOOP_TASKS // self._divisor
        return count / _median_s(lambda: self._run_loop(self._system.noop, count), [1] * count, self._repeats)

    def _pipeline_per_s(self) -> float:
        count, system = PIPELINE_TASKS // self._divisor, self._system

        def run() -> list[object]:
            with quorate.pipeline():
                handles = [system.submit(system.noop, None) for _ in range(count)]
            return [system.result(handle) for handle in handles]

        return count / _median_s(run, [1] * count, self._repeats)

    def _threads_per_s(self) -> float:
        count, run = THREAD_TASKS // self._divisor, self._system.run
        with ThreadPoolExecutor(THREADS) as threads:
            check_results(list(threads.map(lambda _: run(), range(2 * THREADS))), [1] * 2 * THREADS)
            return count / _median_s(
                lambda: list(threads.map(lambda _: run(), range(count))), [1] * count, self._repeats
            )

    def _calls_per_task(self, cluster: BenchCluster) -> float:
        """Count the calls of the client and of the peers' event loops, but not those of the workers."""

        def toggle(suffix: str) -> list[Path]:
            files = [cluster.directory / f"{peer}.{suffix}" for peer in cluster.peers]
            for peer in cluster.peers:
                os.kill(cluster.processes[peer].pid, TOGGLE)
            wait_until(lambda: all(map(Path.exists, files)), READY_TIMEOUT_S, "the profilers of the peers")
            return files

        time.sleep(SETTLE_S)  # The peers finish the work of the previous row.
        toggle("started")
        with cProfile.Profile(builtins=False) as client:
            results = [self._system.result(self._system.submit(self._system.noop, None)) for _ in range(COUNTED_TASKS)]
        total = sum(map(count_calls, toggle("profile"))) + count_calls(client)
        check_results(results, [1] * COUNTED_TASKS)
        return total / COUNTED_TASKS

    def _bulk_per_s(self) -> float:
        count = BULK_TASKS // self._divisor
        return count / _median_s(lambda: self._system.run_bulk(count), [1] * count, self._repeats)

    def _chain_s(self) -> float:
        return _median_s(lambda: [self._system.run_chain(CHAIN_LENGTH)], [1], self._repeats)

    def _cpu_per_s(self) -> float:
        count = CPU_TASKS // self._divisor
        return count / _time_s(lambda: self._run_loop(self._system.cpu, count), [sum_squares()] * count)

    def _arguments_per_s(self) -> float:
        count = ARGUMENT_TASKS // self._divisor
        argument = os.urandom(ARGUMENT_BYTES // 2).hex()
        return count / _time_s(lambda: self._run_loop(self._system.noop, count, argument), [1] * count)

    def _large_per_s(self) -> float:
        """Pass text, which every system accepts. The arguments differ, because Quorate stores equal ones only once."""
        text, system = os.urandom(LARGE_BYTES // 2).hex(), self._system
        arguments = [f"{number}{text}" for number in range(LARGE_TASKS // self._divisor)]

        def run() -> list[object]:
            handles = [system.submit(system.noop, argument) for argument in arguments]
            return [system.result(handle) for handle in handles]

        return len(arguments) / _time_s(run, [1] * len(arguments))

    def _run_loop(self, task: Any, count: int, argument: object = None) -> list[object]:
        """Submit tasks one at a time, and then fetch their results one at a time."""
        handles = [self._system.submit(task, argument) for _ in range(count)]
        return [self._system.result(handle) for handle in handles]


class WorkflowWorkloads:
    """Measures one running workflow engine.

    With `quick`, the workloads take fewer samples. They keep their size, because their limits depend on it.
    """

    def __init__(self, engine: Engine, *, quick: bool) -> None:
        self._engine = engine
        self._repeats = 1 if quick else REPEATS
        self._signalled_workflows = QUICK_SIGNALLED_WORKFLOWS if quick else SIGNALLED_WORKFLOWS

    def measure(self, rows: Collection[str]) -> dict[str, float]:
        """Return the value of each named row. The workloads always run in the same order."""
        check_results(self._run("steps", WORKFLOW_STEPS, WARM_UP_TASKS), [WORKFLOW_STEPS] * WARM_UP_TASKS)
        check_results(self._run("slow_steps", 1, 1) + self._run("children", 1, 1), [1, 1])
        workloads: dict[str, Callable[[], float]] = {
            "workflow": self._single_workflow_ms,
            "workflows": lambda: self._calls_per_s("steps", WORKFLOW_STEPS, WORKFLOWS),
            "async-200": lambda: self._duration_s("slow_steps", SLOW_STEPS, 200),
            "children-10": lambda: self._calls_per_s("children", 10, PARENT_WORKFLOWS),
            "children-100": lambda: self._calls_per_s("children", 100, PARENT_WORKFLOWS),
            "signal-200": lambda: self._signal_ms(200),
            "signal-2000": lambda: self._signal_ms(2_000),
            # This workload is last, so that the threads and memory that it leaves behind affect no other row.
            "async-2000": lambda: self._duration_s("slow_steps", SLOW_STEPS, 2_000),
        }
        return {row: workload() for row, workload in workloads.items() if row in rows}

    def _single_workflow_ms(self) -> float:
        run = functools.partial(self._run, "steps", WORKFLOW_STEPS, 1)
        return 1000 * statistics.median(_time_s(run, [WORKFLOW_STEPS]) for _ in range(SINGLE_WORKFLOWS))

    def _calls_per_s(self, name: str, length: int, count: int) -> float:
        return count * length / self._duration_s(name, length, count)

    def _duration_s(self, name: str, length: int, count: int) -> float:
        return _median_s(lambda: self._run(name, length, count), [length] * count, self._repeats)

    def _signal_ms(self, steps: int) -> float:
        """Wait until all workflows wait for their signal, and then time each one from its signal to its result."""
        engine = self._engine
        handles = [engine.submit("steps_then_signal", steps) for _ in range(self._signalled_workflows)]
        for handle in handles:
            is_waiting = functools.partial(engine.awaits_signal, handle)
            wait_until(is_waiting, WAITING_TIMEOUT_S, f"a workflow to finish {steps} steps", WAITING_POLL_S)
        time.sleep(SETTLE_S)  # The delayed writes of the steps are not part of the first sample.

        def resume(handle: object) -> list[object]:
            engine.signal(handle, SIGNAL_VALUE)
            return [engine.result(handle)]

        durations_s = [_time_s(functools.partial(resume, handle), [steps + SIGNAL_VALUE]) for handle in handles]
        return 1000 * statistics.median(durations_s)

    def _run(self, name: str, length: int, count: int) -> list[object]:
        """Submit `count` workflows of `length` steps or children one at a time, and then fetch each result."""
        handles = [self._engine.submit(name, length) for _ in range(count)]
        return [self._engine.result(handle) for handle in handles]


def _rejoin_s(cluster: BenchCluster) -> float:
    peer = cluster.follower()
    load = OpenLoopLoad([cluster.url(name) for name in cluster.peers if name != peer], REJOIN_TASKS_PER_S)
    try:
        cluster.kill(peer)
        cluster.start(peer)
        return wait_until(lambda: cluster.is_ready(peer), READY_TIMEOUT_S, f"peer {peer} ready")
    finally:
        load.close()


def check_results(results: Sequence[object], expected: Sequence[object]) -> None:
    if len(results) != len(expected):
        raise WrongResultError(f"got {len(results)} results, expected {len(expected)}")
    for number, (result, wanted) in enumerate(zip(results, expected, strict=True)):
        if result != wanted:
            raise WrongResultError(f"task {number} returned {result!r}, expected {wanted!r}")


def _median_s(run: Callable[[], Sequence[object]], expected: Sequence[object], repeats: int) -> float:
    durations_s: list[float] = []
    while len(durations_s) < repeats and sum(durations_s) < REPEAT_S:
        durations_s.append(_time_s(run, expected))
    return statistics.median(durations_s)


def _time_s(run: Callable[[], Sequence[object]], expected: Sequence[object]) -> float:
    started = time.perf_counter()
    results = run()
    duration_s = time.perf_counter() - started
    check_results(results, expected)
    return duration_s
