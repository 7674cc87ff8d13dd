"""The demo, from an empty folder to checked books.

Law: what is judged at the end are records that processes other than this one wrote; this one only starts them, gives
them orders, and hurts them.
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
from examples.orders.demo.end_of_day import close_the_day, schedule_report
from examples.orders.demo.environment import DemoEnvironment
from examples.orders.demo.incidents import FaultInjector, Incident
from examples.orders.demo.outage import gateway_outage
from examples.orders.demo.probe import Probe
from examples.orders.demo.progress import Display
from examples.orders.demo.submission import Acknowledged, Submission
from examples.orders.expectations import Obstacle, expectation_of
from examples.orders.order import Order
from examples.orders.processes import Processes
from examples.orders.shop.attempts import AttemptReader
from examples.orders.shop.services import ATTEMPTS

# Nothing done for this long, although there is work: the demo says so instead of waiting for ever.
STUCK_AFTER_S = 60.0
POLL_INTERVAL_S = 0.1
DOWN_AT, KILL_AT, FREEZE_AT = 1 / 10, 1 / 3, 1 / 2
# Orders that may come in until the gateway is down, and until the first mishap is over: it must hit work, and whoever
# returns must find some. They come in whole batches, so each is more than a batch ahead.
UNTIL_DOWN, UNTIL_KILLED = 1 / 3, 2 / 3
# And those that come in at the very moment in which a peer is to be frozen: more than a batch.
TO_FREEZE = 0.17


class DemoResult(msgspec.Struct, frozen=True):
    """What is told at the end."""

    findings: list[CheckResult]
    steps: int
    seconds: float
    """From the first order to the last."""


async def run(submissions: list[Order], folder: Path, seed: int, display: Display, *, key_check: bool) -> DemoResult:
    """Run the whole demo in `folder`, which must be empty.

    Raises:
        DemoFailed: it could not be brought to its end.
    """
    orders = tuple({order.number: order for order in submissions}.values())
    places = allocate_peers(folder)
    with Processes(folder / "logs") as processes:
        stage = DemoEnvironment(folder, places, processes, seed)
        opening = stage.open_shop(orders)
        await stage.start_gateway(key_check=key_check)
        async with ClusterApi(places) as peers:
            await stage.start_peers(peers, display)
            await schedule_report(peers)
            show = _Scenario(orders, submissions, peers, stage, display)
            began_s = time.monotonic()
            await show.run()
            seconds = time.monotonic() - began_s
            display.log("summing up the day, and asking every peer what became of every task")
            told = await close_the_day(peers)
        # Read while everybody still runs: nothing that comes after the last order may change the books unseen.
        books = stage.books(orders, opening, show.acknowledged, show.attempts, show.incidents, show.outages, told)
    findings = [*check(books), *check_recovery(show.incidents, books.begun), logs_clean(stage.logs())]
    return DemoResult(findings, steps=len(books.tasks), seconds=seconds)


class _Scenario:
    """From the first order to the last, mishaps included."""

    def __init__(
        self,
        orders: tuple[Order, ...],
        submissions: list[Order],
        peers: ClusterApi,
        stage: DemoEnvironment,
        display: Display,
    ) -> None:
        courses = (expectation_of(order, stage.obstacles.get(order.number, Obstacle.NONE)) for order in orders)
        self._last_steps = [(course.last, order.number) for course, order in zip(courses, orders, strict=True)]
        self._orders_done = 0
        self._environment = stage
        self._display = display
        self._probe = Probe(peers)
        self.attempts = AttemptReader(stage.folder / ATTEMPTS)
        self._submission = Submission(peers, submissions, lambda: self._orders_done)
        self.outages: list[Outage] = []
        self._peers = peers
        self._injector = FaultInjector(
            peers, stage.processes, self._probe, self.attempts, stage.start_peer, display.log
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
            mishaps = group.create_task(self._inject_faults())
            await self._submission.run()
            await self._until_done(1.0)
            # A mishap repeated near the end may outlast the orders.
            await mishaps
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
        while self._orders_done < share * len(self._last_steps):  # noqa: ASYNC110 -- done by other processes
            await asyncio.sleep(POLL_INTERVAL_S / 2)

    async def _watch(self) -> None:
        """Counts what is done, shows it, and notices when nothing is done any more."""
        moved_s, steps_before = time.monotonic(), -1
        while True:
            self._environment.expect_alive(except_for=self._injector.down)
            self.attempts.follow()
            done = self.attempts.done
            self._orders_done = sum(step in done for step in self._last_steps)
            self._display.show(self._submission.orders_submitted, self._orders_done, len(done))
            now_s = time.monotonic()
            if len(done) != steps_before or self._orders_done == len(self._last_steps):
                moved_s, steps_before = now_s, len(done)
            if now_s - moved_s > STUCK_AFTER_S:
                raise DemoError(f"nothing was done for {STUCK_AFTER_S:g} s, with {self._orders_done:,} orders done")
            await asyncio.sleep(POLL_INTERVAL_S)
