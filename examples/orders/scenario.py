"""Submit the orders in four stages, inject a fault during each of the first three, and collect the books."""

import asyncio
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

from examples.orders import shop
from examples.orders.audit import MIN_INTERRUPTED, REPORT_EVERY_S, Books, Incident, plan
from examples.orders.deployment import PEERS, Deployment

OUTAGE_S = 4
FROZEN_S = 7
"""Longer than a session lasts without renewal, so that the other peers take over the frozen peer's tasks."""
BATCH, MAX_IN_PROGRESS = 50, 80


class Scenario:
    def __init__(self, deployment: Deployment, log: Callable[[str], None], show: Callable[[int], None]) -> None:
        self._deployment, self._client, self._partners = deployment, deployment.client, deployment.partners
        self._log, self._show = log, show
        self._books = Books(deployment.partners)
        self._submitted: set[str] = set()
        self._unfinished: set[tuple[str, str]] = set()
        """The last action of each order in progress."""

    async def run(self, orders: Sequence[shop.Order]) -> Books:
        client, books = self._client, self._books
        await client.schedules.set("report", f"every {REPORT_EVERY_S}s", shop.report, overlap="allow", catch_up="all")
        async with asyncio.TaskGroup() as group:
            background = [group.create_task(self._deployment.deliver_parcels()), group.create_task(self._watch())]
            quarters = [orders[len(orders) * n // 4 : len(orders) * (n + 1) // 4] for n in range(4)]
            for quarter, fault in zip(quarters, (self._stop_bank, self._kill_leader, self._freeze_peer), strict=False):
                await asyncio.gather(fault(), self._submit(quarter))
            await self._submit(quarters[-1])
            await self._deployment.wait_until(lambda: not self._unfinished, "all orders have finished")
            for task in background:
                task.cancel()
        self._show(len(self._submitted))
        await client.schedules.delete("report")
        await self._deployment.wait_until(self._is_idle, "all tasks have ended")
        books.totals = await client.run(shop.total_sales, sorted(self._partners.stock))
        books.tasks_by_peer = {peer: await self._deployment.list_tasks(peer) for peer in PEERS}
        books.logs = {peer: self._deployment.processes.read_log(peer) for peer in PEERS}
        return books

    async def _is_idle(self) -> bool:
        return not (await self._client.cluster()).live_tasks

    async def _watch(self) -> None:
        while True:
            self._unfinished = {key for key in self._unfinished if key not in self._partners.settled}
            self._show(len(self._submitted) - len(self._unfinished))
            await asyncio.sleep(0.1)

    async def _submit(self, orders: Sequence[shop.Order]) -> None:
        for start in range(0, len(orders), BATCH):
            await self._deployment.wait_until(lambda: len(self._unfinished) < MAX_IN_PROGRESS, "orders finish")
            batch = list(dict.fromkeys(orders[start : start + BATCH]))  # A request may use a key only once.
            for order, task in zip(batch, await self._deployment.submit(batch), strict=True):
                self._books.acknowledged.append((order.number, task))
                self._submitted.add(order.number)
                self._unfinished.add((plan(order, self._partners.obstacles[order.number])[-1][0], order.number))

    async def _stop_bank(self) -> None:
        """Start the outage once payments flow, and record what the circuit breaker does until it closes."""
        partners, states = self._partners, self._books.breaker_states
        with suppress(TimeoutError):  # The audit reports a breaker that did not close.
            async with asyncio.timeout(30):
                async for event in self._client.events():
                    if not partners.outage[0] and len(partners.records) >= 20:
                        partners.outage = (time.time(), time.time() + OUTAGE_S)
                        self._log(f"Fault 1: the bank is down for {OUTAGE_S} s.")
                    if event.kind == "breaker" and event.data["name"] == shop.charge.name:
                        states.append(event.data["kind"])
                        if states[-1] == "closed" and time.time() > partners.outage[1] > 0:
                            self._log("The circuit breaker held the payments back, and has closed again.")
                            return

    async def _kill_leader(self) -> None:
        peer = (await self._client.cluster()).leader or PEERS[0]
        incident = await self._strike("killed", peer, self._deployment.processes.kill)
        self._deployment.killed.add(peer)
        self._log(f"Fault 2: the leader, peer {peer}, is killed with kill -9.")
        await self._client.kv.put("failover", peer)
        self._books.failover_s = time.time() - incident.at_s
        self._log(f"A new leader accepted a write after {self._books.failover_s:.1f} s. Peer {peer} restarts.")
        self._deployment.start(peer)
        await self._deployment.wait_until_ready(peer)
        incident.ready_s = time.time()

    async def _freeze_peer(self) -> None:
        leader = (await self._client.cluster()).leader
        peer = min(set(PEERS) - {leader, self._books.incidents[0].peer})
        incident = await self._strike("frozen", peer, self._deployment.processes.freeze)
        self._log(f"Fault 3: peer {peer} is frozen with SIGSTOP for {FROZEN_S} s.")
        await asyncio.sleep(FROZEN_S)
        self._deployment.processes.thaw(peer)
        self._log(f"Peer {peer} resumes. Its lease has expired, and the other peers have taken over its work.")
        await self._deployment.wait_until_ready(peer)
        incident.ready_s = time.time()

    async def _strike(self, kind: str, peer: str, fault: Callable[[str], None]) -> Incident:
        """Inject a fault at the worst moment: the services have acted for the peer, but it does not know yet."""
        partners = self._partners
        partners.held_peer, partners.held = peer, []
        # The margin covers requests that the peer has already given up.
        await self._deployment.wait_until(lambda: len(partners.held) > MIN_INTERRUPTED, f"peer {peer} is busy")
        incident = Incident(kind, peer, time.time(), partners.held)
        fault(peer)
        partners.held_peer = ""
        self._books.incidents.append(incident)
        return incident
