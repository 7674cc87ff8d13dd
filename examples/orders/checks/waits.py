"""Check that high-priority (VIP) orders overtake other orders in the queue for the warehouse robots."""

from collections.abc import Iterator
from statistics import median

from examples.orders.checks.books import Books, CheckResult
from examples.orders.order import Step, steps_of
from examples.orders.workflows import ROBOT_STEPS

MAX_VIP_WAIT_RATIO = 0.25


def vips_ahead(books: Books) -> CheckResult:
    """Check that the median time in the queue for VIP orders is at most a quarter of the median for other orders."""
    vip_orders = {order.number for order in books.orders if order.vip}
    waits: dict[bool, list[int]] = {True: [], False: []}
    for number, wait_ms in _waits(books):
        waits[number in vip_orders].append(wait_ms)
    if not waits[True] or not waits[False]:
        return CheckResult(
            "VIP orders prioritized",
            ok=False,
            detail=f"nothing to compare: {len(waits[True])} steps of VIPs, {len(waits[False])} of others",
        )
    vip_ms, other_ms = median(waits[True]), median(waits[False])
    return CheckResult(
        "VIP orders prioritized",
        ok=vip_ms <= MAX_VIP_WAIT_RATIO * other_ms,
        detail=f"median queue time {vip_ms:,.0f} ms for VIP orders, {other_ms:,.0f} ms for others",
    )


def _waits(books: Books) -> Iterator[tuple[str, int]]:
    """Yield the order number and the wait in milliseconds for each step that needs a warehouse robot.

    The wait lasts from the submission or the end of the previous step until the handler first runs.
    """
    first: dict[tuple[Step, str], int] = {}
    for start in books.attempt_starts:
        name = (start.step, start.number)
        first[name] = min(start.wall_ms, first.get(name, start.wall_ms))
    by_name = {(task.step, task.number): task for task in books.tasks}
    for order in books.orders:
        before_ms = 0
        for step in steps_of(order):
            name = (step, order.number)
            if name not in by_name or name not in first:
                continue
            if step in ROBOT_STEPS:
                yield order.number, max(0, first[name] - max(before_ms, by_name[name].submitted_ms))
            before_ms = by_name[name].ended_ms
