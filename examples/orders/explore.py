"""Keep the cluster under a light load, with something to look at on every page of the dashboard."""

import asyncio
import json
import time
from collections.abc import Callable, Sequence

import quorate
from examples.orders import back_office, shop
from examples.orders.deployment import PEERS, TIMEOUT_S, Deployment

FIRST_BURST, ORDERS_PER_S = 60, 3
OUTAGE_EVERY, OUTAGE_S = 360, 8
"""The bank goes down once per `OUTAGE_EVERY` orders."""


async def explore(deployment: Deployment, orders: Sequence[shop.Order], log: Callable[[str], None]) -> None:
    """Run until cancelled."""
    client = deployment.client
    log("Isolating one peer for a few seconds, to create a conflict.")
    await _create_conflict(deployment)
    await client.schedules.set("report", "every 15s", shop.report)
    await client.pause("queue", "default/marketing", reason="The text is under review")
    await client.submit_many([back_office.send_newsletter.request(country) for country in ("France", "Spain")])
    await client.options(held=True).submit(back_office.count_stock, "C-3")
    await client.lock("price-list", ttl=60).acquire()
    log(f"To use the CLI: quorate --cluster {deployment.file} status\nPress Ctrl-C to stop.")
    async with asyncio.TaskGroup() as group:
        group.create_task(deployment.deliver_parcels())
        for count, order in enumerate(orders, 1):
            await deployment.submit([order])
            await client.options(key=f"invoice:{order.number}").submit(back_office.send_invoice, order)
            if count % OUTAGE_EVERY == 0:
                deployment.partners.outage = (time.time(), time.time() + OUTAGE_S)
            await asyncio.sleep(1 / ORDERS_PER_S if count > FIRST_BURST else 0)


async def _create_conflict(deployment: Deployment) -> None:
    """Run one task on both sides of a partition, which is simulated by freezing each side in turn."""
    (*majority, isolated), processes = PEERS, deployment.processes
    task = back_office.count_stock.options(key="count:A-12").request("A-12")

    async def has(path: str, field: str) -> bool:
        return bool(json.loads(await deployment.get(isolated, path)).get(field))

    for peer in majority:
        processes.freeze(peer)
    await deployment.wait_until(lambda: has("/v1/cluster", "island"), f"peer {isolated} notices the partition")
    async with deployment.http.post(f"{deployment.urls[isolated]}/v1/tasks?accept=local", json=task):
        await deployment.wait_until(lambda: has("/v1/outbox/1", "offline_results"), f"peer {isolated} has run the task")
    # This peer must stop before the majority resumes, or it would upload its result first.
    processes.freeze(isolated)
    for peer in majority:
        processes.thaw(peer)
    async with quorate.AsyncClient([deployment.urls[peer] for peer in majority], timeout=TIMEOUT_S) as client:
        await client.run(task)
    processes.thaw(isolated)
    await deployment.wait_until_ready(isolated)
