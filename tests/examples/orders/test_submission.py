"""Tests for how the demo paces its submissions."""

import asyncio
from typing import Any, cast

import msgspec
import pytest

from examples.orders.__main__ import MIN_ORDERS
from examples.orders.demo.api import ClusterApi
from examples.orders.demo.run import DOWN_AT, FREEZE_AT, KILL_AT, TO_FREEZE, UNTIL_DOWN, UNTIL_KILLED
from examples.orders.demo.submission import BATCH_ORDERS, MAX_ORDERS_IN_FLIGHT, Submission
from tests.examples.orders.records import SALE

TOTAL = 3 * MAX_ORDERS_IN_FLIGHT
ORDERS = [msgspec.structs.replace(SALE, number=str(number)) for number in range(TOTAL)]


class AcceptingApi:
    """A fake `ClusterApi` that acknowledges every submission immediately."""

    base = dict.fromkeys(("a", "b", "c"), "")

    async def submit(self, tasks: list[dict[str, Any]], first: str) -> list[str]:
        await asyncio.sleep(0)
        return [f"id-{task['ref']}" for task in tasks]

    async def submit_group(self, group: dict[str, Any], first: str) -> str:
        await asyncio.sleep(0)
        return f"id-{group['key']}"


async def submitted_after(share: float, done: int) -> int:
    """Let the demo submit the fraction `share` of its orders, and return how many it had sent once it stopped."""
    submission = Submission(cast(ClusterApi, AcceptingApi()), ORDERS, lambda: done)
    submission.admit(share)
    running = asyncio.create_task(submission.run())
    before = -1
    while submission.orders_submitted > before:
        before = submission.orders_submitted
        for _ in range(10):
            await asyncio.sleep(0)
    running.cancel()
    return before


async def test_orders_in_flight_are_limited() -> None:
    assert await submitted_after(1.0, done=0) == MAX_ORDERS_IN_FLIGHT


async def test_submission_stops_after_the_allowed_fraction_of_orders() -> None:
    assert await submitted_after(0.5, done=TOTAL) == TOTAL // 2 // BATCH_ORDERS * BATCH_ORDERS


async def test_demo_submits_every_order_when_the_allowed_fraction_is_100_percent() -> None:
    assert await submitted_after(1.0, done=TOTAL) == TOTAL


@pytest.mark.parametrize(
    ("let_in", "waited_for"), [(UNTIL_DOWN, DOWN_AT), (UNTIL_KILLED, KILL_AT), (UNTIL_KILLED, FREEZE_AT)]
)
def test_demo_submits_enough_orders_to_reach_each_fault_injection_point(let_in: float, waited_for: float) -> None:
    """The demo injects each fault after a given fraction of its orders, so it must submit at least that many first.

    Orders are submitted only in whole batches, so the test requires one batch more than that minimum.
    """
    assert let_in * MIN_ORDERS - BATCH_ORDERS >= waited_for * MIN_ORDERS


def test_demo_holds_back_some_orders_to_submit_during_and_after_peer_freeze() -> None:
    """If the demo submitted all orders up front, a fast cluster would finish them before the demo freezes a peer."""
    assert TO_FREEZE * MIN_ORDERS >= BATCH_ORDERS
    assert 1 - UNTIL_KILLED - TO_FREEZE >= 0.1
