"""Submit the orders in batches through all peers.

If a peer fails, its batch is resent to the next peer, and idempotency keys prevent duplicate tasks. At most
`MAX_ORDERS_IN_FLIGHT` orders are unfinished at a time, which limits the length of the task queue. The demo releases the
orders in stages, so that there is still work left when a killed or frozen peer returns.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator

from examples.orders.demo.api import ClusterApi
from examples.orders.order import Order, steps_of
from examples.orders.workflows import is_saga, saga_of, tasks_of

BATCH_ORDERS = 50
MAX_ORDERS_IN_FLIGHT = 1_000
POLL_INTERVAL_S = 0.05

SAGA = "saga"
Acknowledged = list[tuple[str, str, str]]
"""Tuples of (step or `SAGA`, order number, task or group ID)."""


def batches(submissions: Iterable[Order]) -> Iterator[list[Order]]:
    """Split the orders into batches in which no order appears twice.

    The tasks in a request refer to each other by names derived from the order number, and those names must be unique.
    """
    batch: list[Order] = []
    numbers: set[str] = set()
    for order in submissions:
        if len(batch) == BATCH_ORDERS or order.number in numbers:
            yield batch
            batch, numbers = [], set()
        batch.append(order)
        numbers.add(order.number)
    if batch:
        yield batch


class Submission:
    """Submits orders and records the cluster's responses in `acknowledged`."""

    def __init__(self, peers: ClusterApi, submissions: list[Order], orders_done: Callable[[], int]) -> None:
        self._peers = peers
        self._batches = batches(submissions)
        self._orders_done = orders_done
        self._seen: set[str] = set()
        self._total = len({order.number for order in submissions})
        self._share = 0.0
        self.acknowledged: Acknowledged = []

    @property
    def orders_submitted(self) -> int:
        """The number of distinct orders submitted so far."""
        return len(self._seen)

    def admit(self, share: float) -> None:
        """Let submission proceed until the given fraction of all orders, from 0 to 1, has been submitted."""
        self._share = share

    def admit_more(self, share: float) -> None:
        """Allow an additional fraction of all orders to be submitted."""
        self._share = min(1.0, self._share + share)

    async def run(self) -> None:
        """Submit all orders, with one batch in flight per peer."""
        async with asyncio.TaskGroup() as group:
            for peer in self._peers.base:
                group.create_task(self._submit_batches(peer))

    async def _submit_batches(self, peer: str) -> None:
        for batch in self._batches:
            # Other processes complete the orders, so there is no event to wait for.
            while not self._has_capacity(batch):  # noqa: ASYNC110
                await asyncio.sleep(POLL_INTERVAL_S)
            self._seen.update(order.number for order in batch)
            async with asyncio.TaskGroup() as group:
                group.create_task(self._submit_chains([order for order in batch if not is_saga(order)], peer))
                for order in filter(is_saga, batch):
                    group.create_task(self._submit_saga(order, peer))

    async def _submit_chains(self, orders: list[Order], peer: str) -> None:
        if not orders:
            return
        names = [(str(step), order.number) for order in orders for step in steps_of(order)]
        ids = await self._peers.submit([task for order in orders for task in tasks_of(order)], first=peer)
        self.acknowledged += [(step, number, task) for (step, number), task in zip(names, ids, strict=True)]

    async def _submit_saga(self, order: Order, peer: str) -> None:
        self.acknowledged.append((SAGA, order.number, await self._peers.submit_group(saga_of(order), first=peer)))

    def _has_capacity(self, batch: list[Order]) -> bool:
        submitted = len(self._seen.union(order.number for order in batch))
        return submitted <= self._share * self._total and submitted - self._orders_done() <= MAX_ORDERS_IN_FLIGHT
