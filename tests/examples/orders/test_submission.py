"""Orders come in as fast as they are done, and no further than whoever brings about the mishaps lets them in."""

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
    """In place of `Peers`: acknowledges every task at once."""

    base = dict.fromkeys(("a", "b", "c"), "")

    async def submit(self, tasks: list[dict[str, Any]], first: str) -> list[str]:
        await asyncio.sleep(0)
        return [f"id-{task['ref']}" for task in tasks]

    async def group(self, group: dict[str, Any], first: str) -> str:
        await asyncio.sleep(0)
        return f"id-{group['key']}"


async def submitted_after(share: float, done: int) -> int:
    """How many come in until nothing more does."""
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


async def test_no_more_are_under_way_than_the_limit() -> None:
    assert await submitted_after(1.0, done=0) == MAX_ORDERS_IN_FLIGHT


async def test_no_more_come_in_than_were_let_in() -> None:
    """So a peer that comes back finds work, however fast the others were."""
    assert await submitted_after(0.5, done=TOTAL) == TOTAL // 2 // BATCH_ORDERS * BATCH_ORDERS


async def test_all_come_in_once_all_are_let_in() -> None:
    assert await submitted_after(1.0, done=TOTAL) == TOTAL


@pytest.mark.parametrize(
    ("let_in", "waited_for"), [(UNTIL_DOWN, DOWN_AT), (UNTIL_KILLED, KILL_AT), (UNTIL_KILLED, FREEZE_AT)]
)
def test_nobody_waits_for_orders_that_were_not_let_in(let_in: float, waited_for: float) -> None:
    """A batch that does not fit stays outside as a whole, and a repeated order makes batches short."""
    assert let_in * MIN_ORDERS - BATCH_ORDERS >= waited_for * MIN_ORDERS


def test_there_are_new_orders_at_the_moment_of_a_freeze_and_when_the_peer_is_back() -> None:
    """Otherwise fast peers would have done everything before they are hit, and the freeze would prove nothing."""
    assert TO_FREEZE * MIN_ORDERS >= BATCH_ORDERS
    assert 1 - UNTIL_KILLED - TO_FREEZE >= 0.1
