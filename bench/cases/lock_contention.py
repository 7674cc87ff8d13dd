"""Enqueue time and handoff latency with 10,000 waiters on one lock."""

import asyncio
import time
from contextlib import AsyncExitStack
from itertools import pairwise
from statistics import median, quantiles

from bench.cases import BenchOptions
from bench.cluster import IDS, BenchCluster
from bench.measurement import Measurement
from bench.probes import monitor_host, resident_mb
from quorate.client.aio import AsyncClient

WAITERS = 10_000
TTL_S = 600
POLL_S = 0.1


async def lock_contention(options: BenchOptions, cluster: BenchCluster) -> list[Measurement]:
    """Queue many waiters on one lock through all peers, and time how fast the lock passes from one to the next."""
    waiters = options.choose(WAITERS, 1_000)
    async with AsyncExitStack() as open_clients:
        clients = [
            await open_clients.enter_async_context(AsyncClient([cluster.url(peer), *cluster.urls], timeout=120))
            for peer in IDS
        ]
        lock = clients[0].lock("hot", ttl=TTL_S)
        served_at: list[float] = []

        async def acquire_and_release(client: AsyncClient) -> None:
            async with client.lock("hot", ttl=TTL_S):
                served_at.append(time.perf_counter())

        async def entries() -> int:
            return int((await clients[0].cluster()).commit_index)

        held = await lock.acquire()
        before, memory_mb = await entries(), _memory_mb(cluster)
        with monitor_host(options.directory) as enqueue_monitor:
            started = time.perf_counter()
            waits = [
                asyncio.create_task(acquire_and_release(clients[number % len(clients)])) for number in range(waiters)
            ]
            while (await lock.info()).waiting < waiters:  # noqa: ASYNC110  # Polls remote state.
                await asyncio.sleep(POLL_S)
            enqueue_s = time.perf_counter() - started
        each_kb = (_memory_mb(cluster) - memory_mb) / len(IDS) / waiters * 1_000
        with monitor_host(options.directory) as drain_monitor:
            await held.release()
            await asyncio.gather(*waits)
        written = await entries() - before
    handoffs_ms = [(after - previous) * 1_000 for previous, after in pairwise(served_at)]
    name = f"time to enqueue {waiters:,} waiters on one lock"
    return [
        Measurement("locks", name, enqueue_s, "s", enqueue_monitor.host, 10, "time"),
        Measurement("locks", "  peer memory per waiter", each_kb, "kB", enqueue_monitor.host),
        Measurement(
            "locks",
            "  log entries per waiter",
            written / waiters,
            "",
            drain_monitor.host,
            2,
        ),
        Measurement("locks", "  handoff between holders, p50", median(handoffs_ms), "ms", drain_monitor.host),
        Measurement("locks", "    p99", quantiles(handoffs_ms, n=100)[98], "ms", drain_monitor.host),
    ]


def _memory_mb(cluster: BenchCluster) -> float:
    return sum(resident_mb(process.pid) for process in cluster.processes.values())
