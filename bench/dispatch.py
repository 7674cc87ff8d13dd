"""Measure the overhead of dispatching no-op attempts to a worker process, without a cluster.

Prints throughput and CPU time per task in the peer process at several concurrency levels.

Usage: python -m bench.dispatch [TASKS]
"""

import asyncio
import sys
import time

from quorate.node.handlers.registry import HandlerSources
from quorate.node.workers.ipc import WorkerSettings
from quorate.node.workers.pool import WorkerPool
from quorate.scheduling.model.task import Attempt, TaskId

IN_FLIGHT = (1, 16, 64, 256)


async def measure(tasks: int, in_flight: int) -> tuple[float, float]:
    """Return tasks per second and CPU microseconds per task."""
    loop = asyncio.get_running_loop()
    all_ended: asyncio.Future[None] = loop.create_future()
    started = ended = 0

    def start() -> None:
        nonlocal started
        started += 1
        name = TaskId(f"{started:026d}")
        pool.start(Attempt(name, "builtin.noop", b"{}", 1, 1, 300_000, 0, {}, "default", "default", "", {}, ""))

    def on_done(_task: TaskId, _fence: int, _outcome: object) -> None:
        nonlocal ended
        ended += 1
        if started < tasks:
            start()
        elif ended == tasks:
            all_ended.set_result(None)

    pool = WorkerPool(HandlerSources(), WorkerSettings(), on_done)
    pool.supervisor.set_lease(float("inf"))
    await pool.open()
    wall, cpu = time.perf_counter(), time.process_time()
    for _ in range(min(in_flight, tasks)):
        start()
    await all_ended
    wall, cpu = time.perf_counter() - wall, time.process_time() - cpu
    await pool.close(1.0)
    return tasks / wall, cpu / tasks * 1e6


def main() -> None:
    tasks = int(sys.argv[1]) if len(sys.argv) > 1 else 20_000
    print("   in flight | tasks/s | CPU us / task")
    for in_flight in IN_FLIGHT:
        rate, cpu_us = asyncio.run(measure(tasks, in_flight))
        print(f"{in_flight:12} | {rate:7,.0f} | {cpu_us:13.1f}")


if __name__ == "__main__":
    main()
