"""Set up the shop's databases, the gateway and the peers, and collect their records for the audit."""

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Coroutine
from collections.abc import Set as AbstractSet
from functools import partial
from pathlib import Path
from typing import Any

import aiohttp

from examples.orders.checks.books import Books, Interruption, Outage
from examples.orders.demo.api import ClusterApi, DemoError
from examples.orders.demo.cluster_file import DemoPeer, write_cluster_file
from examples.orders.demo.end_of_day import REPORT_EVERY_S, FinalState
from examples.orders.demo.incidents import Incident
from examples.orders.demo.submission import Acknowledged
from examples.orders.expectations import FAILS_AT, Obstacle, obstacles
from examples.orders.gateway.ledger import read_ledger
from examples.orders.order import Order, stock_change
from examples.orders.processes import child_environment, gateway_command
from examples.orders.shop.attempts import AttemptReader
from examples.orders.shop.inventory import Inventory
from examples.orders.shop.reports import Reports
from examples.orders.shop.services import (
    ATTEMPTS,
    DIRECTORY_VARIABLE,
    GATEWAY_VARIABLE,
    INVENTORY,
    PEER_VARIABLE,
    REPORTS,
    SHIPPING,
)
from examples.orders.shop.shipping import Shipping
from quorate.launcher import ProcessLauncher, peer_command
from quorate.netsim.live.network.ports import free_ports

READY_WITHIN_S = 60.0
POLL_INTERVAL_S = 0.1


class DemoEnvironment:
    """The files and processes of one run of the demo."""

    def __init__(self, directory: Path, members: tuple[DemoPeer, ...], processes: ProcessLauncher, seed: int) -> None:
        self.directory = directory
        self.processes = processes
        self._members = members
        self._seed = seed
        self._cluster_file = directory / "cluster.yaml"
        self._gateway_port = free_ports(1)[0]
        self._ledger = directory / "ledger.ndjson"
        self.obstacles: dict[str, Obstacle] = {}

    def open_shop(self, orders: tuple[Order, ...]) -> dict[str, int]:
        """Create the shop's databases and return the initial stock levels.

        There is enough stock regardless of the sequence in which the orders are processed.
        """
        self.obstacles = obstacles(self._seed, orders)
        opening = Counter({order.country: 0 for order in orders})
        for order in orders:
            opening[order.country] += max(0, -stock_change(order))
        inventory, shipping = Inventory(self.directory / INVENTORY), Shipping(self.directory / SHIPPING)
        inventory.initialize(
            opening, [number for number, obstacle in self.obstacles.items() if obstacle is Obstacle.SOLD_OUT]
        )
        shipping.initialize(
            [
                (number, FAILS_AT[obstacle])
                for number, obstacle in self.obstacles.items()
                if obstacle is not Obstacle.SOLD_OUT
            ]
        )
        inventory.close()
        shipping.close()
        Reports(self.directory / REPORTS).close()
        (self.directory / ATTEMPTS).mkdir()
        return dict(opening)

    async def start_gateway(self, *, key_check: bool) -> None:
        self.processes.start(
            "gateway",
            gateway_command(self._gateway_port, self._ledger, self._seed, key_check=key_check),
            env=child_environment({}),
        )
        async with aiohttp.ClientSession() as session:

            async def is_live() -> bool:
                try:
                    async with session.get(f"http://127.0.0.1:{self._gateway_port}/livez") as response:
                        return response.status == 200
                except aiohttp.ClientError:
                    return False

            await self.wait_until(is_live, "the gateway is ready")

    async def start_peers(self, peers: ClusterApi, log: Callable[[str], None]) -> None:
        write_cluster_file(self._cluster_file, self._members)
        for member in self._members:
            pid = self.start_peer(member.id)
            log(f"Started peer {member.id} at http://{member.http} (process {pid}).")
        for member in self._members:
            await self.wait_until(partial(peers.ready, member.id), f"peer {member.id} is ready")

    def start_peer(self, peer: str) -> int:
        environment = {
            DIRECTORY_VARIABLE: str(self.directory),
            GATEWAY_VARIABLE: f"127.0.0.1:{self._gateway_port}",
            PEER_VARIABLE: peer,
        }
        return self.processes.start(
            peer, peer_command(self._cluster_file, peer), env=child_environment(environment)
        ).pid

    def expect_alive(self, except_for: AbstractSet[str]) -> None:
        """Raise `DemoError` if a process has exited unexpectedly.

        The message includes the end of that process's log.
        """
        for name, code in self.processes.exited().items():
            if name not in except_for:
                raise DemoError(f"{name} exited unexpectedly with code {code}:\n{_tail(self.processes.log_path(name))}")

    async def wait_until(self, condition: Callable[[], Coroutine[Any, Any, bool]], description: str) -> None:
        deadline = time.monotonic() + READY_WITHIN_S
        while not await condition():
            self.expect_alive(except_for=frozenset())
            if time.monotonic() > deadline:
                raise DemoError(
                    f"timed out after {READY_WITHIN_S:g} s waiting until {description}; see {self.directory / 'logs'}"
                )
            await asyncio.sleep(POLL_INTERVAL_S)

    def logs(self) -> dict[str, list[str]]:
        """Return the log lines of each process."""
        names = ["gateway", *(member.id for member in self._members)]
        return {name: self.processes.read_log(name).splitlines() for name in names}

    @property
    def gateway(self) -> str:
        return f"http://127.0.0.1:{self._gateway_port}"

    def books(
        self,
        orders: tuple[Order, ...],
        opening: dict[str, int],
        acknowledged: Acknowledged,
        attempts: AttemptReader,
        incidents: list[Incident],
        outages: list[Outage],
        final_state: FinalState,
    ) -> Books:
        attempts.follow()
        inventory, shipping = Inventory(self.directory / INVENTORY), Shipping(self.directory / SHIPPING)
        reports = Reports(self.directory / REPORTS)
        try:
            return Books(
                orders=orders,
                obstacles=self.obstacles,
                acknowledged=tuple(acknowledged),
                ledger=tuple(read_ledger(self._ledger)),
                opening_stock=opening,
                closing_stock=inventory.stock(),
                movements=tuple(inventory.movements()),
                parcels=tuple(shipping.parcels()),
                tasks_by_peer=final_state.tasks_by_peer,
                sagas=final_state.sagas,
                attempt_starts=tuple(attempts.starts),
                ended=tuple(attempts.ends),
                interruptions=tuple(
                    Interruption(pid, incident.at_ns) for incident in incidents for pid in incident.pids
                ),
                outages=tuple(outages),
                report_tasks=final_state.report_tasks,
                reports=tuple(reports.all()),
                report_every_ms=REPORT_EVERY_S * 1000,
                sales=final_state.sales,
            )
        finally:
            inventory.close()
            shipping.close()
            reports.close()


def _tail(log: Path) -> str:
    return "\n".join(log.read_text("utf-8", errors="replace").splitlines()[-20:])
