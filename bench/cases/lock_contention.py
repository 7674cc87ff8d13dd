"""Ten thousand who wait for one lock: until all stand in line, and from one holder to the next."""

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


async def lock_contention(run: BenchOptions, cluster: BenchCluster) -> list[Measurement]:
    """A third asks at each peer; each lets go at once."""
    many = run.choose(WAITERS, 1_000)
    async with AsyncExitStack() as open_clients:
        clients = [
            await open_clients.enter_async_context(AsyncClient([cluster.url(peer), *cluster.urls], timeout=120))
            for peer in IDS
        ]
        door = clients[0].lock("hot", ttl=TTL_S)
        served_at: list[float] = []

        async def stand(client: AsyncClient) -> None:
            async with client.lock("hot", ttl=TTL_S):
                served_at.append(time.perf_counter())

        async def entries() -> int:
            return int((await clients[0].cluster())["commit_index"])

        held = await door.acquire()
        before, memory_mb = await entries(), _memory_mb(cluster)
        with monitor_host(run.directory) as coming:
            began = time.perf_counter()
            waits = [asyncio.create_task(stand(clients[number % len(clients)])) for number in range(many)]
            while (await door.info()).waiting < many:  # noqa: ASYNC110  # it happens in the cluster, not here
                await asyncio.sleep(POLL_S)
            stood_s = time.perf_counter() - began
        each_kb = (_memory_mb(cluster) - memory_mb) / len(IDS) / many * 1_000
        with monitor_host(run.directory) as going:
            await held.release()
            await asyncio.gather(*waits)
        written = await entries() - before
    turns_ms = [(after - one) * 1_000 for one, after in pairwise(served_at)]
    standing = f"{many:,} come to wait for one lock: all stand in line"
    return [
        Measurement("locks", standing, stood_s, "s", coming.host, 10, "time"),
        Measurement("locks", "  memory of a peer for each", each_kb, "kB", coming.host),
        Measurement("locks", "  entries of the log for each, until all were served", written / many, "", going.host, 2),
        Measurement("locks", "  from one holder to the next, p50", median(turns_ms), "ms", going.host),
        Measurement("locks", "    p99", quantiles(turns_ms, n=100)[98], "ms", going.host),
    ]


def _memory_mb(cluster: BenchCluster) -> float:
    return sum(resident_mb(process.pid) for process in cluster.processes.values())
