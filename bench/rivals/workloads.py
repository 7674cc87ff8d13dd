"""The workloads, which are the same for every system. Each one checks the results of its tasks.

A workload runs one burst and returns its value. The sizes below are those of one burst.
"""

import cProfile
import functools
import itertools
import os
import statistics
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import quorate
from bench.cases.rolling_restart import OpenLoopLoad
from bench.cluster import READY_TIMEOUT_S, BenchCluster, wait_until
from bench.probes import precise_cpu_s_of_tree, pss_mb, read_counters
from bench.rivals.apps.work import sum_squares
from bench.rivals.calls import TOGGLE, count_calls
from bench.rivals.rows import IDLE_ROWS
from bench.rivals.systems import Engine, System

WARM_UP_TASKS = 20
SETTLE_S = 2.0
IDLE_S = 3.0
LATENCY_CALLS = 50
QUIET_S = 60.0
RECYCLED_TASKS = 20
LOOP_TASKS = 600
PIPELINE_TASKS = 3_000
THREADS = 16
THREAD_TASKS = 240
COUNTED_TASKS = 200
WORKFLOWS = 100
WORKFLOW_STEPS = 10
SINGLE_WORKFLOWS = 5
SLOW_STEPS = 2
PARENT_WORKFLOWS = 50
SIGNALLED_WORKFLOWS = 10
"""The number of workflows that are prepared together. Each burst signals one of them."""
SIGNAL_VALUE = 1
WAITING_TIMEOUT_S = 300.0
WAITING_POLL_S = 0.5
REJOIN_TASKS_PER_S = 100
BULK_TASKS = 3_000
CHAIN_LENGTH = 100
CPU_TASKS = 48
ARGUMENT_TASKS = 400
ARGUMENT_BYTES = 50_000
OBJECT_TASKS = 100
OBJECTS = 800
LARGE_TASKS = 40
LARGE_BYTES = 5_000_000
BACKLOG_TASKS = 100_000
BACKLOG_BATCH = 10_000
BACKLOG_SETTLE_S = 20.0
"""The snapshots that follow the whole backlog are paced, and must not be part of the first rounds."""
PAUSED_QUEUE = "paused"


class WrongResultError(Exception):
    """A system lost a task or returned an unexpected result."""


class Workloads:
    """Measures one running task queue. `scale` multiplies the number of tasks in a burst."""

    def __init__(self, system: System, scale: float) -> None:
        self._system = system
        self._scale = scale
        self._start_cpu_s = 0.0
        self._quiet_since = 0.0
        self._threads = ThreadPoolExecutor(THREADS)

    def warm_up(self) -> None:
        check_results(self._run_loop(self._system.noop, WARM_UP_TASKS), [1] * WARM_UP_TASKS)
        self._start_cpu_s = sum(precise_cpu_s_of_tree(server.pid) for server in self._system.servers.values())
        self._quiet_since = time.monotonic()

    def add_backlog(self) -> None:
        """Submit ready tasks that cannot run. Half are in a paused queue, and no peer has the others' handler."""
        count = _scaled(BACKLOG_TASKS, self._scale)
        kinds: list[dict[str, Any]] = [
            {"handler": "bench.noop", "queue": PAUSED_QUEUE},
            {"handler": "bench.missing", "allow_unknown_handler": True},
        ]
        samples: list[quorate.Handle[Any]] = []
        with quorate.Client(self._cluster.urls, timeout=WAITING_TIMEOUT_S) as client:
            client.pause("queue", f"default/{PAUSED_QUEUE}")
            for first in range(0, count, BACKLOG_BATCH):
                batch = itertools.islice(itertools.cycle(kinds), min(BACKLOG_BATCH, count - first))
                samples += client.submit_many(batch)[: len(kinds)]
            time.sleep(BACKLOG_SETTLE_S * self._scale)
            check_results([handle.info().state for handle in samples], ["ready"] * len(samples))

    def run_burst(self, workload: str) -> float:
        if workload == "start-cpu":
            return self._start_cpu_s
        if workload in IDLE_ROWS:
            return self._idle_values[workload]
        if workload == "quiet-minute":
            return self._latency_after_quiet_ms()
        workloads: dict[str, Callable[[], float]] = {
            "latency": self._latency_ms,
            "loop": self._loop_per_s,
            "pipeline": self._loop_per_s if self._system.cluster is None else self._pipeline_per_s,
            "threads": self._threads_per_s,
            "bulk": self._bulk_per_s,
            "chain": self._chain_s,
            "cpu": self._cpu_per_s,
            "arguments": self._arguments_per_s,
            "objects": self._objects_per_s,
            "large": self._large_per_s,
            "process-per-task": lambda: self._loop_per_s(RECYCLED_TASKS),
            "calls": lambda: self._calls_per_task(self._cluster),
            "rejoin": lambda: _rejoin_s(self._cluster),
        }
        # The system has been idle during the turns of the others, and Dramatiq's workers then poll only once a second.
        check_results([self._system.run()], [1])
        return workloads[workload]()

    @property
    def _cluster(self) -> BenchCluster:
        assert self._system.cluster is not None, "only Quorate has this row"
        return self._system.cluster

    @functools.cached_property
    def _idle_values(self) -> dict[str, float]:
        roots = [server.pid for server in self._system.servers.values()]
        self._wait_for_quiet_minute()  # Restate's delayed writes continue for over 30 seconds after the warm-up.
        cpu_s, written_bytes = sum(map(precise_cpu_s_of_tree, roots)), sum(read_counters(roots, "io", "write_bytes"))
        time.sleep(IDLE_S)
        return {
            "idle-writes": (sum(read_counters(roots, "io", "write_bytes")) - written_bytes) / 1e3 / IDLE_S,
            "idle-cpu": (sum(map(precise_cpu_s_of_tree, roots)) - cpu_s) * 100 / IDLE_S,
            "idle-memory": pss_mb(roots),
        }

    def _latency_ms(self) -> float:
        call = functools.partial(self._run_loop, self._system.noop, 1)
        return 1000 * statistics.median(_time_s(call, [1]) for _ in range(_scaled(LATENCY_CALLS, self._scale)))

    def _wait_for_quiet_minute(self) -> None:
        """The turns of the other systems count as quiet time, but their delayed work must not overlap what follows."""
        remaining_s = self._quiet_since + QUIET_S * self._scale - time.monotonic()
        time.sleep(max(SETTLE_S * self._scale, remaining_s))

    def _latency_after_quiet_ms(self) -> float:
        self._wait_for_quiet_minute()
        duration_s = _time_s(lambda: self._run_loop(self._system.noop, 1), [1])
        self._quiet_since = time.monotonic()
        return 1000 * duration_s

    def _loop_per_s(self, size: int = LOOP_TASKS) -> float:
        return self._tasks_per_s(size, lambda count: self._run_loop(self._system.noop, count))

    def _pipeline_per_s(self) -> float:
        system = self._system

        def run(count: int) -> list[object]:
            with quorate.pipeline():
                handles = [system.submit(system.noop, None) for _ in range(count)]
            return [system.result(handle) for handle in handles]

        return self._tasks_per_s(PIPELINE_TASKS, run)

    def _threads_per_s(self) -> float:
        def run(count: int) -> list[object]:
            return list(self._threads.map(lambda _: self._system.run(), range(count)))

        check_results(run(2 * THREADS), [1] * 2 * THREADS)  # The threads start and connect.
        return self._tasks_per_s(THREAD_TASKS, run)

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
        assert self._system.run_bulk is not None, "only the task queues have this row"
        return self._tasks_per_s(BULK_TASKS, self._system.run_bulk)

    def _chain_s(self) -> float:
        run_chain = self._system.run_chain
        assert run_chain is not None, "only the task queues have this row"
        return _time_s(lambda: [run_chain(_scaled(CHAIN_LENGTH, self._scale))], [1])

    def _cpu_per_s(self) -> float:
        return self._tasks_per_s(CPU_TASKS, lambda count: self._run_loop(self._system.cpu, count), sum_squares())

    def _arguments_per_s(self) -> float:
        argument = os.urandom(ARGUMENT_BYTES // 2).hex()
        return self._tasks_per_s(ARGUMENT_TASKS, lambda count: self._run_loop(self._system.noop, count, argument))

    def _objects_per_s(self) -> float:
        argument = [{"id": n, "name": f"item-{n}", "price": n + 0.99, "tags": ["a", "b"]} for n in range(OBJECTS)]
        return self._tasks_per_s(OBJECT_TASKS, lambda count: self._run_loop(self._system.noop, count, argument))

    def _large_per_s(self) -> float:
        """Pass text, which every system accepts. The arguments differ, because Quorate stores equal ones only once."""
        text, system = os.urandom(LARGE_BYTES // 2).hex(), self._system
        arguments = [f"{number}{text}" for number in range(_scaled(LARGE_TASKS, self._scale))]

        def run() -> list[object]:
            handles = [system.submit(system.noop, argument) for argument in arguments]
            return [system.result(handle) for handle in handles]

        return len(arguments) / _time_s(run, [1] * len(arguments))

    def _tasks_per_s(self, size: int, run: Callable[[int], Sequence[object]], result: object = 1) -> float:
        count = _scaled(size, self._scale)
        return count / _time_s(lambda: run(count), [result] * count)

    def _run_loop(self, task: Any, count: int, argument: object = None) -> list[object]:
        """Submit tasks one at a time, and then fetch their results one at a time."""
        handles = [self._system.submit(task, argument) for _ in range(count)]
        return [self._system.result(handle) for handle in handles]


class WorkflowWorkloads:
    """Measures one running workflow engine. `scale` multiplies the number of workflows in a burst."""

    def __init__(self, engine: Engine, scale: float) -> None:
        self._engine = engine
        self._scale = scale
        self._waiting: dict[int, list[object]] = {}
        """The handles of the workflows that wait for their signal, by their number of steps."""

    def warm_up(self) -> None:
        check_results(self._run("steps", WORKFLOW_STEPS, WARM_UP_TASKS), [WORKFLOW_STEPS] * WARM_UP_TASKS)
        check_results(self._run("slow_steps", 1, 1) + self._run("children", 1, 1), [1, 1])

    def run_burst(self, workload: str) -> float:
        workloads: dict[str, Callable[[], float]] = {
            "workflow": self._single_workflow_ms,
            "workflows": lambda: self._calls_per_s("steps", WORKFLOW_STEPS, WORKFLOWS),
            "blocking-200": lambda: self._duration_s("blocking_steps", SLOW_STEPS, 200),
            "async-200": lambda: self._duration_s("slow_steps", SLOW_STEPS, 200),
            "async-2000": lambda: self._duration_s("slow_steps", SLOW_STEPS, 2_000),
            "children-10": lambda: self._calls_per_s("children", 10, PARENT_WORKFLOWS),
            "children-100": lambda: self._calls_per_s("children", 100, PARENT_WORKFLOWS),
            "signal-200": lambda: self._signal_ms(200),
            "signal-2000": lambda: self._signal_ms(2_000),
        }
        check_results(self._run("steps", 1, 1), [1])  # The engine has been idle during the turns of the others.
        return workloads[workload]()

    def _single_workflow_ms(self) -> float:
        run = functools.partial(self._run, "steps", WORKFLOW_STEPS, 1)
        count = _scaled(SINGLE_WORKFLOWS, self._scale)
        return 1000 * statistics.median(_time_s(run, [WORKFLOW_STEPS]) for _ in range(count))

    def _calls_per_s(self, name: str, length: int, size: int) -> float:
        return _scaled(size, self._scale) * length / self._duration_s(name, length, size)

    def _duration_s(self, name: str, length: int, size: int) -> float:
        count = _scaled(size, self._scale)
        return _time_s(lambda: self._run(name, length, count), [length] * count)

    def _signal_ms(self, steps: int) -> float:
        """Time one waiting workflow from its signal to its result."""
        if not self._waiting.get(steps):
            self._waiting[steps] = self._start_waiting_workflows(steps)
        handle = self._waiting[steps].pop(0)

        def resume() -> list[object]:
            self._engine.signal(handle, SIGNAL_VALUE)
            return [self._engine.result(handle)]

        return 1000 * _time_s(resume, [steps + SIGNAL_VALUE])

    def _start_waiting_workflows(self, steps: int) -> list[object]:
        engine = self._engine
        handles = [engine.submit("steps_then_signal", steps) for _ in range(_scaled(SIGNALLED_WORKFLOWS, self._scale))]
        for handle in handles:
            is_waiting = functools.partial(engine.awaits_signal, handle)
            wait_until(is_waiting, WAITING_TIMEOUT_S, f"a workflow to finish {steps} steps", WAITING_POLL_S)
        time.sleep(SETTLE_S)  # The delayed writes of the steps are not part of the first sample.
        return handles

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


def _scaled(size: int, scale: float) -> int:
    return max(1, round(size * scale))


def _time_s(run: Callable[[], Sequence[object]], expected: Sequence[object]) -> float:
    started = time.perf_counter()
    results = run()
    duration_s = time.perf_counter() - started
    check_results(results, expected)
    return duration_s
