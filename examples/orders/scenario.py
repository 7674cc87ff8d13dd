"""Submit the orders in four stages, inject a fault during each of the first three, and collect the books.

Each fault waits for its moment, but only while its stage has orders left. The audit reports a fault that came too late.
"""

import asyncio
import time
from collections.abc import Callable, Sequence

from examples.orders import shop
from examples.orders.audit import MIN_INTERRUPTED, REPORT_EVERY_S, Books, Incident, plan
from examples.orders.deployment import PEERS, Deployment

OUTAGE_S = 4
BATCH, MAX_IN_PROGRESS = 50, 80


class Scenario:
    def __init__(self, deployment: Deployment, log: Callable[[str], None], show: Callable[[int], None]) -> None:
        self._deployment, self._client, self._partners = deployment, deployment.client, deployment.partners
        self._log, self._show = log, show
        self._books = Books(deployment.partners)
        self._submitted: set[str] = set()
        self._unfinished: set[tuple[str, str]] = set()
        """The last action of each order in progress."""
        self._is_submitting = False

    async def run(self, orders: Sequence[shop.Order]) -> Books:
        client, books = self._client, self._books
        await client.schedules.set("report", f"every {REPORT_EVERY_S}s", shop.report, overlap="allow", catch_up="all")
        async with asyncio.TaskGroup() as group:
            background = [group.create_task(self._deployment.deliver_parcels()), group.create_task(self._watch())]
            quarters = [orders[len(orders) * n // 4 : len(orders) * (n + 1) // 4] for n in range(4)]
            for quarter, fault in zip(quarters, (self._stop_bank, self._kill_leader, self._freeze_peer), strict=False):
                await asyncio.gather(self._submit(quarter), fault())
            await self._submit(quarters[-1])
            await client.schedules.delete("report")
            await self._deployment.wait_until(self._is_idle, "all tasks have ended")
            for task in background:
                task.cancel()
        self._show(len(self._submitted))
        books.totals = await client.run(shop.total_sales, sorted(self._partners.stock))
        books.tasks_by_peer = {peer: await self._deployment.list_tasks(peer) for peer in PEERS}
        books.logs = {peer: self._deployment.processes.read_log(peer) for peer in PEERS}
        return books

    async def _is_idle(self) -> bool:
        """Ask every peer, because one that lags behind may not know of the last tasks."""
        for peer in PEERS:
            if (await self._deployment.read_status(peer)).live_tasks:
                return False
        return True

    async def _watch(self) -> None:
        while True:
            self._unfinished = {key for key in self._unfinished if key not in self._partners.settled}
            self._show(len(self._submitted) - len(self._unfinished))
            await asyncio.sleep(0.1)

    async def _submit(self, orders: Sequence[shop.Order]) -> None:
        self._is_submitting = True
        for start in range(0, len(orders), BATCH):
            await self._deployment.wait_until(lambda: len(self._unfinished) < MAX_IN_PROGRESS, "orders finish")
            batch = list(dict.fromkeys(orders[start : start + BATCH]))  # A request may use a key only once.
            for order, task in zip(batch, await self._deployment.submit(batch), strict=True):
                self._books.acknowledged.append((order.number, task))
                self._submitted.add(order.number)
                self._unfinished.add((plan(order, self._partners.obstacles[order.number])[-1][0], order.number))
        self._is_submitting = False

    async def _wait_during_stage(self, condition: Callable[[], bool], description: str) -> None:
        """Wait until a condition holds, or until so few orders are left that it may never hold."""

        def is_over() -> bool:
            return not self._is_submitting and len(self._unfinished) <= MIN_INTERRUPTED

        await self._deployment.wait_until(lambda: condition() or is_over(), description)

    async def _stop_bank(self) -> None:
        """Start the outage once payments flow, and record what the circuit breaker does until it closes."""
        partners = self._partners
        states = self._books.breaker_states

        def has_recovered() -> bool:
            return time.time() > partners.outage[1] and states[-1:] == ["closed"]

        async with asyncio.TaskGroup() as group:
            recording = group.create_task(self._record_breaker())
            await self._wait_during_stage(lambda: len(partners.records) >= 20, "payments flow")
            partners.outage = (time.time(), time.time() + OUTAGE_S)
            self._log(f"Fault 1: the bank is down for {OUTAGE_S} s.")
            await self._wait_during_stage(has_recovered, "the circuit breaker closes")
            recording.cancel()
        if has_recovered():
            self._log("The circuit breaker held the payments back, and has closed again.")

    async def _record_breaker(self) -> None:
        async for event in self._client.events():
            if event.kind == "breaker" and event.data["name"] == shop.charge.name:
                self._books.breaker_states.append(event.data["kind"])

    async def _kill_leader(self) -> None:
        peer = (await self._client.cluster()).leader or PEERS[0]
        await self._hold_responses(peer)
        # A busy machine may have caused an election in the meantime.
        is_leader = (await self._deployment.read_status(peer)).leader == peer
        incident = self._strike("killed", peer, self._deployment.processes.kill)
        self._deployment.killed.add(peer)
        self._log(f"Fault 2: the {'leader' if is_leader else 'former leader'}, peer {peer}, is killed with kill -9.")
        await self._client.kv.put("failover", peer)
        self._books.failover_s = time.time() - incident.at_s
        self._log(f"A new leader has accepted a write. Peer {peer} restarts.")
        self._deployment.start(peer)
        await self._deployment.wait_until_ready(peer)
        incident.ready_s = time.time()

    async def _freeze_peer(self) -> None:
        leader = (await self._client.cluster()).leader
        restarted = self._books.incidents[0].peer
        peer = min(set(PEERS) - {leader, restarted})

        async def has_expired() -> bool:
            members = (await self._deployment.read_status(restarted)).peers
            return not any(member.id == peer and member.session for member in members)

        await self._hold_responses(peer)
        incident = self._strike("frozen", peer, self._deployment.processes.freeze)
        self._log(f"Fault 3: peer {peer} is frozen with SIGSTOP.")
        await self._deployment.wait_until(has_expired, f"the session of peer {peer} expires")
        self._deployment.processes.thaw(peer)
        self._log(f"Peer {peer} resumes. Its session has expired, and the cluster has requeued its work.")
        await self._deployment.wait_until_ready(peer)
        incident.ready_s = time.time()

    async def _hold_responses(self, peer: str) -> None:
        """Prepare the worst moment for a fault: the services have acted for the peer, but it does not know yet."""
        self._partners.held_peer = peer
        self._partners.held = []
        # The margin covers requests that the peer has already given up.
        await self._wait_during_stage(lambda: len(self._partners.held) > MIN_INTERRUPTED, f"peer {peer} is busy")

    def _strike(self, kind: str, peer: str, fault: Callable[[str], None]) -> Incident:
        incident = Incident(kind, peer, time.time(), self._partners.held)
        fault(peer)
        self._partners.held_peer = ""
        self._books.incidents.append(incident)
        return incident
