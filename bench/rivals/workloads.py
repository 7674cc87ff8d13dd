"""The workloads, which are the same for every system. Each one checks the results of its tasks."""

import os
import statistics
import time
from collections.abc import Callable, Collection, Sequence
from typing import Any

from bench.probes import cpu_s_of_tree, read_counters
from bench.rivals.apps.work import sum_squares
from bench.rivals.systems import System

WARM_UP_TASKS = 20
SETTLE_S = 2.0
IDLE_S = 5.0
LATENCY_S = 4.0
LOOP_TASKS = 600
BULK_TASKS = 3_000
CHAIN_LENGTH = 100
CPU_TASKS = 300
ARGUMENT_TASKS = 400
ARGUMENT_BYTES = 50_000
REPEATS = 3
QUICK_DIVISOR = 4
IDLE_ROWS = ("idle-writes", "idle-cpu", "idle-memory")


class WrongResultError(Exception):
    """A system lost a task or returned an unexpected result."""


class Workloads:
    """Measures one running system. With `quick`, the workloads are shorter and are not repeated."""

    def __init__(self, system: System, *, quick: bool) -> None:
        self._system = system
        self._divisor = QUICK_DIVISOR if quick else 1
        self._repeats = 1 if quick else REPEATS

    def measure(self, rows: Collection[str]) -> dict[str, float]:
        """Return the value of each named row. The workloads always run in the same order."""
        check_results(self._run_loop(self._system.noop, WARM_UP_TASKS), [1] * WARM_UP_TASKS)
        values = self._measure_idle() if any(row in rows for row in IDLE_ROWS) else {}
        workloads = {
            "latency": self._latency_ms,
            "loop": self._loop_per_s,
            "bulk": self._bulk_per_s,
            "chain": self._chain_s,
            "cpu": self._cpu_per_s,
            "arguments": self._arguments_per_s,
        }
        values |= {row: workload() for row, workload in workloads.items() if row in rows}
        return {row: values[row] for row in rows}

    def _measure_idle(self) -> dict[str, float]:
        roots = [server.pid for server in self._system.servers.values()]
        time.sleep(SETTLE_S)  # The delayed writes of the warm-up are not idle writes.
        duration_s = IDLE_S / self._divisor
        cpu_s, written_bytes = sum(map(cpu_s_of_tree, roots)), sum(read_counters(roots, "io", "write_bytes"))
        time.sleep(duration_s)
        return {
            "idle-writes": (sum(read_counters(roots, "io", "write_bytes")) - written_bytes) / 1e3 / duration_s,
            "idle-cpu": (sum(map(cpu_s_of_tree, roots)) - cpu_s) * 100 / duration_s,
            "idle-memory": sum(read_counters(roots, "smaps_rollup", "Pss")) * 1024 / 1e6,
        }

    def _latency_ms(self) -> float:
        durations_s = []
        until = time.monotonic() + LATENCY_S / self._divisor
        while time.monotonic() < until:
            durations_s.append(_time_s(lambda: self._run_loop(self._system.noop, 1), [1]))
        return statistics.median(durations_s) * 1000

    def _loop_per_s(self) -> float:
        count = LOOP_TASKS // self._divisor
        return count / self._median_s(lambda: self._run_loop(self._system.noop, count), [1] * count)

    def _bulk_per_s(self) -> float:
        count = BULK_TASKS // self._divisor
        return count / self._median_s(lambda: self._system.run_bulk(count), [1] * count)

    def _chain_s(self) -> float:
        return self._median_s(lambda: [self._system.run_chain(CHAIN_LENGTH)], [1])

    def _cpu_per_s(self) -> float:
        count = CPU_TASKS // self._divisor
        return count / _time_s(lambda: self._run_loop(self._system.cpu, count), [sum_squares()] * count)

    def _arguments_per_s(self) -> float:
        count = ARGUMENT_TASKS // self._divisor
        argument = os.urandom(ARGUMENT_BYTES // 2).hex()
        return count / _time_s(lambda: self._run_loop(self._system.noop, count, argument), [1] * count)

    def _run_loop(self, task: Any, count: int, argument: object = None) -> list[object]:
        """Submit tasks one at a time, and then fetch their results one at a time."""
        handles = [self._system.submit(task, argument) for _ in range(count)]
        return [self._system.result(handle) for handle in handles]

    def _median_s(self, run: Callable[[], Sequence[object]], expected: Sequence[object]) -> float:
        return statistics.median(_time_s(run, expected) for _ in range(self._repeats))


def check_results(results: Sequence[object], expected: Sequence[object]) -> None:
    if len(results) != len(expected):
        raise WrongResultError(f"got {len(results)} results, expected {len(expected)}")
    for number, (result, wanted) in enumerate(zip(results, expected, strict=True)):
        if result != wanted:
            raise WrongResultError(f"task {number} returned {result!r}, expected {wanted!r}")


def _time_s(run: Callable[[], Sequence[object]], expected: Sequence[object]) -> float:
    started = time.perf_counter()
    results = run()
    duration_s = time.perf_counter() - started
    check_results(results, expected)
    return duration_s
