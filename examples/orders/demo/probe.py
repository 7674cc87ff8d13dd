"""Measure failover time by writing to the cluster continuously.

Only a write that started after a fault proves recovery. An earlier write may have been committed by the old leader.
"""

import asyncio
import time
from typing import NamedTuple

from examples.orders.demo.api import ClusterApi

INTERVAL_S = 0.1
TIMEOUT_S = 2.5


class Acknowledgement(NamedTuple):
    started_s: float
    ended_s: float


class Probe:
    """Submits no-op tasks to every peer, one after another, to detect when the cluster accepts writes.

    Times are from the host's monotonic clock.
    """

    def __init__(self, peers: ClusterApi) -> None:
        self._peers = peers
        self.acknowledgements: list[Acknowledgement] = []

    async def run(self) -> None:
        """Keep submitting no-op tasks to every peer until this coroutine is cancelled."""
        async with asyncio.TaskGroup() as group:
            for peer in self._peers.base:
                group.create_task(self._write_loop(peer))

    async def measure_failover(self, since_s: float, timeout_s: float) -> float | None:
        """Return how many seconds after the time `since_s` the cluster accepted writes again, or None on timeout.

        Only writes that were sent after `since_s` count.
        """
        while time.monotonic() < since_s + timeout_s:
            ended = [write.ended_s for write in reversed(self.acknowledgements[-100:]) if write.started_s >= since_s]
            if ended:
                return min(ended) - since_s
            await asyncio.sleep(0.01)
        return None

    async def _write_loop(self, peer: str) -> None:
        number = 0
        while True:
            number += 1
            started_s = time.monotonic()
            if await self._peers.write_once(peer, f"probe/{peer}/{number}", TIMEOUT_S):
                self.acknowledgements.append(Acknowledgement(started_s, time.monotonic()))
            await asyncio.sleep(INTERVAL_S)
