"""Run the demo from setup to audit.

This process only starts the other processes, submits orders and injects faults. The audit examines records that the
other processes wrote.
"""

import asyncio
import time
from pathlib import Path

import msgspec

from examples.orders.checks import check
from examples.orders.checks.books import CheckResult, Outage
from examples.orders.checks.recovery import check_recovery, logs_clean
from examples.orders.demo.api import ClusterApi, DemoError
from examples.orders.demo.cluster_file import allocate_peers
from examples.orders.demo.end_of_day import collect_final_state, schedule_report
from examples.orders.demo.environment import DemoEnvironment
from examples.orders.demo.incidents import FaultInjector, Incident
from examples.orders.demo.outage import gateway_outage
from examples.orders.demo.probe import Probe
from examples.orders.demo.progress import Display
from examples.orders.demo.submission import Acknowledged, Submission
from examples.orders.expectations import Obstacle, expectation_of
from examples.orders.order import Order
from examples.orders.processes import STOP_TIMEOUT_S
from examples.orders.shop.attempts import AttemptReader
from examples.orders.shop.services import ATTEMPTS
from quorate.launcher import ProcessLauncher

# The demo fails if it makes no progress for this long.
STUCK_AFTER_S = 60.0
POLL_INTERVAL_S = 0.1
DOWN_AT, KILL_AT, FREEZE_AT = 1 / 10, 1 / 3, 1 / 2
# The demo releases orders in stages, so that every fault interrupts work and a restarted peer still finds some. These
# are the fractions of all orders released before the gateway outage and before the leader is killed. Each must exceed
# the progress that triggers its fault (`DOWN_AT`, `KILL_AT`) by more than one batch.
UNTIL_DOWN, UNTIL_KILLED = 1 / 3, 2 / 3
# The additional fraction of all orders that is released just before a peer is frozen. It must exceed one batch.
TO_FREEZE = 0.17


class DemoResult(msgspec.Struct, frozen=True):
    """The audit results and the throughput of one run of the demo."""

    checks: list[CheckResult]
    steps: int
    seconds: float
    """Time from the first submission until the last order finished."""


async def run(submissions: list[Order], directory: Path, seed: int, display: Display, *, key_check: bool) -> DemoResult:
    """Run the demo in an empty directory. Raises `DemoError` if it cannot finish."""
    orders = tuple({order.number: order for order in submissions}.values())
    members = allocate_peers(directory)
    with ProcessLauncher(directory / "logs", grace_s=STOP_TIMEOUT_S) as processes:
        environment = DemoEnvironment(directory, members, processes, seed)
        opening = environment.open_shop(orders)
        await environment.start_gateway(key_check=key_check)
        async with ClusterApi(members) as peers:
            await environment.start_peers(peers, display.log)
            display.log(f"Watch the run in the dashboard, which every peer serves: http://{members[0].http}/ui")
            await schedule_report(peers)
            scenario = _Scenario(orders, submissions, peers, environment, display)
            started_s = time.monotonic()
            await scenario.run()
            seconds = time.monotonic() - started_s
            display.log("All orders are done. Totaling the sales and collecting records.")
            final_state = await collect_final_state(peers)
        # Read the records while the peers still run, so that the audit includes any late writes.
        books = environment.books(
            orders, opening, scenario.acknowledged, scenario.attempts, scenario.incidents, scenario.outages, final_state
        )
    checks = [*check(books), *check_recovery(scenario.incidents, books.attempt_starts), logs_clean(environment.logs())]
    return DemoResult(checks, steps=len(books.tasks), seconds=seconds)


class _Scenario:
    """Submits the orders and injects faults while they are processed."""

    def __init__(
        self,
        orders: tuple[Order, ...],
        submissions: list[Order],
        peers: ClusterApi,
        environment: DemoEnvironment,
        display: Display,
    ) -> None:
        expectations = (
            expectation_of(order, environment.obstacles.get(order.number, Obstacle.NONE)) for order in orders
        )
        self._last_steps = [
            (expectation.last, order.number) for expectation, order in zip(expectations, orders, strict=True)
        ]
        self._orders_done = 0
        self._environment = environment
        self._display = display
        self._probe = Probe(peers)
        self.attempts = AttemptReader(environment.directory / ATTEMPTS)
        self._submission = Submission(peers, submissions, lambda: self._orders_done)
        self.outages: list[Outage] = []
        self._peers = peers
        self._injector = FaultInjector(
            peers, environment.processes, self._probe, self.attempts, environment.start_peer, display.log
        )

    @property
    def acknowledged(self) -> Acknowledged:
        return self._submission.acknowledged

    @property
    def incidents(self) -> list[Incident]:
        return self._injector.incidents

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            background = [group.create_task(self._probe.run()), group.create_task(self._watch())]
            faults = group.create_task(self._inject_faults())
            await self._submission.run()
            await self._until_done(1.0)
            # Fault injection may still be in progress after the last order has finished.
            await faults
            for task in background:
                task.cancel()

    async def _inject_faults(self) -> None:
        self._submission.admit(UNTIL_DOWN)
        await self._until_done(DOWN_AT)
        self._submission.admit(UNTIL_KILLED)
        self.outages.append(await gateway_outage(self._environment.gateway, self._peers, self._display.log))
        await self._until_done(KILL_AT)
        await self._injector.kill_leader()
        await self._until_done(FREEZE_AT)
        await self._injector.freeze_another(lambda: self._submission.admit_more(TO_FREEZE))
        self._submission.admit(1.0)

    async def _until_done(self, share: float) -> None:
        while self._orders_done < share * len(self._last_steps):  # noqa: ASYNC110 -- Polls other processes.
            await asyncio.sleep(POLL_INTERVAL_S / 2)

    async def _watch(self) -> None:
        """Update the progress display, and fail if progress stops."""
        progress_s, steps_before = time.monotonic(), -1
        while True:
            self._environment.expect_alive(except_for=self._injector.down)
            self.attempts.follow()
            done = self.attempts.done
            self._orders_done = sum(step in done for step in self._last_steps)
            self._display.show(self._submission.orders_submitted, self._orders_done, len(done))
            now_s = time.monotonic()
            if len(done) != steps_before or self._orders_done == len(self._last_steps):
                progress_s, steps_before = now_s, len(done)
            if now_s - progress_s > STUCK_AFTER_S:
                raise DemoError(f"no progress for {STUCK_AFTER_S:g} s after {self._orders_done:,} orders")
            await asyncio.sleep(POLL_INTERVAL_S)
