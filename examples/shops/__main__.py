"""Run the example: cut the WAN, kill a leader, heal the WAN and check the result. The exit code is 1 on failure."""

import shutil
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import TypeVar

import quorate
from examples.processes import ProcessLauncher
from examples.shops.application import Shop
from examples.shops.checks import Evidence, ShopEvidence, check
from examples.shops.deployment import TIMEOUT_S, Deployment
from examples.shops.network import Wan
from quorate.guards import FenceRejectedError

T = TypeVar("T")

SHOPS = ("north", "south")
TILLS = 2
"""The number of threads in each shop that compete for the lock on its ledger."""
ORDERS_PER_STEP = 20
"""The number of orders that each shop takes in each step of the scenario."""


def run(directory: Path) -> Evidence:
    with ExitStack() as stack:
        processes = stack.enter_context(ProcessLauncher(directory / "logs"))
        cluster = Deployment(directory, processes)
        wan = stack.enter_context(Wan(cluster.http_ports.values()))
        print("Starting three shards of three peers: office, north and south.")
        peers = {peer: stack.enter_context(cluster.peer_client(peer)) for peer in cluster.http_ports}
        for peer in peers:
            cluster.start(peer)
        if not all(wait_until(partial(cluster.is_ready, peer)) for peer in peers):
            raise TimeoutError(f"the peers did not become ready; see their logs in {directory / 'logs'}")
        clients = {site: stack.enter_context(cluster.site_client(site)) for site in ("office", *SHOPS)}
        office = clients["office"]
        shops = [Shop(name, clients[name], directory / f"{name}.db") for name in SHOPS]
        take_orders(shops, "connected")

        print("Cutting the WAN between all sites.")
        wan.cut()
        before_kill = take_orders(shops, "cut")

        leader = wait_until(lambda: clients["north"].cluster().leader)  # A busy machine can cause an election.
        if leader is None:
            raise TimeoutError(f"north has no leader; see its logs in {directory / 'logs'}")
        print(f"Killing {leader}, the leader of north, with SIGKILL.")
        processes.kill(leader)
        after_kill = take_orders(shops, "killed")
        before_healing = list_orders(office)

        # The killed peer may have orders in its outbox. They are on its disk, and it delivers them after the restart.
        print(f"Healing the WAN and restarting {leader}.")
        wan.heal()
        cluster.start(leader)
        take_orders(shops, "healed")
        # Wait for all outboxes, so that a late duplicate cannot escape the checks.
        if not wait_until(lambda: all(map(has_delivered_outbox, peers.values())) and has_finished_tasks(office)):
            print(f"Some orders were still undelivered or unbooked after {TIMEOUT_S:g} s.")

        return Evidence(
            shops={
                shop.name: ShopEvidence(
                    during_cut=before_kill[shop.name] + after_kill[shop.name],
                    after_kill=after_kill[shop.name],
                    ledger=shop.ledger(),
                    rejects_stale_token=rejects_stale_token(shop),
                )
                for shop in shops
            },
            before_healing=before_healing,
            tasks=list_orders(office),
            bookings={
                entry.key.removeprefix("booked."): entry.value
                for entry in office.kv.list("booked.", namespace="office")
            },
        )


def take_orders(shops: list[Shop], step: str) -> dict[str, list[str]]:
    """Take orders in all shops at once, and return the orders of each shop. Any rejected order raises an error."""
    orders = {shop.name: [f"{shop.name}-{step}-{number}" for number in range(ORDERS_PER_STEP)] for shop in shops}

    def serve_customers(shop: Shop) -> None:
        with ThreadPoolExecutor(TILLS) as tills:
            list(tills.map(shop.take_order, orders[shop.name]))

    started = time.monotonic()
    with ThreadPoolExecutor(len(shops)) as pool:
        list(pool.map(serve_customers, shops))
    print(f"  Each shop took {ORDERS_PER_STEP} orders within {time.monotonic() - started:.1f} s.")
    return orders


def list_orders(office: quorate.Client) -> list[str]:
    return [str(task.key) for task in office.tasks(namespace="office")]


def has_delivered_outbox(peer: quorate.Client) -> bool:
    return all(entry.state != "waiting" for entry in peer.outbox.list())


def has_finished_tasks(office: quorate.Client) -> bool:
    return all(task.ended_at for task in office.tasks(namespace="office"))


def rejects_stale_token(shop: Shop) -> bool:
    """Try to write like a till that was paused while it held the lock for the first order."""
    try:
        shop.record("stale", min(shop.ledger().values()))
    except FenceRejectedError:
        return True
    return False


def wait_until(condition: Callable[[], T]) -> T | None:
    """Return the first true value of a condition, or None if the time runs out."""
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        with suppress(quorate.QuorateError):  # A peer is still starting.
            if result := condition():
                return result
        time.sleep(0.25)
    return None


def main() -> int:
    directory = Path(tempfile.mkdtemp(prefix="quorate-shops-"))
    print(f"Data and logs are in {directory}, which is deleted if all checks pass.")
    results = list(check(run(directory)))
    print()
    for holds, claim in results:
        print(f"{'ok' if holds else 'FAILED':<7}{claim}")
    if not all(holds for holds, _ in results):
        return 1
    shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
