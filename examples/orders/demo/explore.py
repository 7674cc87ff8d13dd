"""Keep the demo cluster running under a light load, with something to look at on every page of the dashboard."""

import asyncio
import itertools
import math
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import aiohttp

import quorate
from examples.orders.demo.api import ClusterApi
from examples.orders.demo.cluster_file import allocate_peers
from examples.orders.demo.environment import DemoEnvironment
from examples.orders.order import Order, Step
from examples.orders.processes import STOP_TIMEOUT_S
from examples.orders.workflows import is_saga, saga_of, tasks_of
from quorate.launcher import ProcessLauncher

ORDERS = 50_000
"""The default number of orders, which lasts for more than four hours."""
ORDERS_PER_S = 3.0
WAVE_S = 90.0
"""The order rate rises and falls with this period."""
FIRST_BURST = 60
"""The number of orders that are submitted at once, so that the first page view already shows failures."""
OUTAGE_EVERY_S, OUTAGE_S = 120.0, 8
INVOICE_RETRY = {"max": 2, "schedule": [2.0], "on": ["ConnectionResetError"]}
SCHEDULES: dict[str, dict[str, Any]] = {
    "parcel-report": {"rule": "every 15s", "task": {"handler": f"orders.{Step.REPORT}"}},
    "ledger-export": {"rule": "every 60s", "task": {"handler": "billing.export_ledger", "queue": "billing"}},
    "nightly-stock-count": {
        "rule": "0 3 * * *",
        "task": {"handler": "warehouse.count_stock", "args": {"shelf": "B-7"}},
    },
}


async def explore(submissions: list[Order], directory: Path, seed: int, log: Callable[[str], None]) -> None:
    """Run the cluster in an empty directory until this coroutine is cancelled. Raises `DemoError` on failure."""
    members = allocate_peers(directory)
    with ProcessLauncher(directory / "logs", grace_s=STOP_TIMEOUT_S) as processes:
        environment = DemoEnvironment(directory, members, processes, seed)
        environment.open_shop(tuple({order.number: order for order in submissions}.values()))
        await environment.start_gateway(key_check=True)
        async with ClusterApi(members) as peers, quorate.AsyncClient(list(peers.base.values())) as client:
            await environment.start_peers(peers, log)
            log("Isolating one peer for a few seconds, to create a conflict.")
            await _create_conflict(peers, environment)
            await _create_resources(peers, client)
            first = next(iter(peers.base))
            await asyncio.gather(*(_submit_order(peers, order, first) for order in submissions[:FIRST_BURST]))
            log(f"\n[bold]Open the dashboard at {peers.base[first]}/ui[/] (every peer serves it).")
            log(f"To use the CLI: quorate --cluster {directory / 'cluster.yaml'} status")
            log("Press Ctrl-C to stop.")
            async with asyncio.TaskGroup() as group:
                group.create_task(_repeat_outages(environment.gateway))
                await _submit_slowly(peers, submissions[FIRST_BURST:])
                log("All orders were submitted. The cluster keeps running.")


async def _create_conflict(peers: ClusterApi, environment: DemoEnvironment) -> None:
    """Run one task on both sides of a partition, which is simulated by freezing each side in turn."""
    *majority, isolated = peers.base
    task = {"handler": "warehouse.count_stock", "args": {"shelf": "A-12"}, "key": "count:A-12"}

    async def is_isolated() -> bool:
        return bool((await peers.request("GET", "/v1/cluster", None, isolated)).get("island"))

    async def has_offline_result() -> bool:
        return bool(
            (await peers.request("GET", f"/v1/outbox/{entry['number']}", None, isolated)).get("offline_results")
        )

    async def has_succeeded() -> bool:
        return bool((await peers.request("GET", f"/v1/tasks/{task_id}", None, majority[0]))["state"] == "succeeded")

    with _frozen(environment.processes, *majority):
        await environment.wait_until(is_isolated, f"peer {isolated} notices the partition")
        entry = await peers.request("POST", "/v1/tasks?accept=local", task, isolated)
        await environment.wait_until(has_offline_result, f"peer {isolated} has run the task")
        # This peer must stop before the majority resumes, or it would upload its result first.
        environment.processes.freeze(isolated)
    with _frozen(environment.processes, isolated):
        (task_id,) = await peers.submit([task], majority[0])
        await environment.wait_until(has_succeeded, "the majority has run the task")
    await environment.wait_until(lambda: peers.ready(isolated), f"peer {isolated} has rejoined")


@contextmanager
def _frozen(processes: ProcessLauncher, *names: str) -> Iterator[None]:
    for name in names:
        processes.freeze(name)
    try:
        yield
    finally:
        for name in names:
            processes.thaw(name)


async def _create_resources(peers: ClusterApi, client: quorate.AsyncClient) -> None:
    """Create schedules, a paused queue, a held task, an open latch, and a lock that lasts as long as the client."""
    peer = next(iter(peers.base))
    for name, schedule in SCHEDULES.items():
        await peers.request("PUT", f"/v1/schedules/{name}", schedule, peer)
    await client.pause("queue", "default/marketing", reason="The text is under review")
    newsletters = [
        {"handler": "marketing.send_newsletter", "queue": "marketing", "args": {"country": country}}
        for country in ("France", "Germany", "Spain")
    ]
    held = {"handler": "warehouse.count_stock", "args": {"shelf": "C-3"}, "held": True}
    await client.submit_many([*newsletters, held, SCHEDULES["ledger-export"]["task"]])
    await client.latch("warehouses-counted", 3).count_down("London")
    await client.lock("price-list", ttl=60).acquire()


async def _submit_slowly(peers: ClusterApi, submissions: list[Order]) -> None:
    for order, peer in zip(submissions, itertools.cycle(peers.base)):
        await _submit_order(peers, order, peer)
        rate = ORDERS_PER_S * (1 + math.sin(math.tau * time.monotonic() / WAVE_S) / 2)
        await asyncio.sleep(1 / rate)


async def _submit_order(peers: ClusterApi, order: Order, peer: str) -> None:
    if not is_saga(order):
        await peers.submit(tasks_of(order), peer)
        return
    await peers.submit_group(saga_of(order), peer)
    invoice = {
        "handler": "billing.send_invoice",
        "queue": "billing",
        "key": f"{order.number}:invoice",
        "args": {"order": order.number, "country": order.country, "cents": order.amount_cents},
        "labels": {"order": order.number},
        "retry": INVOICE_RETRY,
    }
    await peers.submit([invoice], peer)


async def _repeat_outages(gateway: str) -> None:
    """Take the payment gateway down at regular intervals, so that its circuit breakers open and close."""
    async with aiohttp.ClientSession() as session:
        while True:
            await asyncio.sleep(OUTAGE_EVERY_S)
            async with session.post(f"{gateway}/outage", params={"seconds": OUTAGE_S}):
                pass
