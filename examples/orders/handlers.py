"""The task handlers of the shop. The cluster file lists this module.

A handler can run more than once, so each one is idempotent and keeps no state in memory. The gateway deduplicates by
idempotency key. The warehouse and the carrier deduplicate by order number and reject stale fencing tokens. A
compensation works even if its step had no effect, and it blocks late attempts of that step.

The `previous_id` argument is the ID of the record that the previous step created, such as a receipt. A compensation
receives the record ID of the step that it undoes, or None if that step returned no result.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager

import quorate
from examples.orders.gateway.client import fetch_statement, request_payment
from examples.orders.gateway.statement import Sales, add
from examples.orders.order import Step
from examples.orders.shop.fenced_store import PermanentError
from examples.orders.shop.services import open_shop

# Simulated durations for picking goods and printing a label.
PICKING_S = 0.1
LABEL_S = 0.05

# While the gateway is down, each breaker allows only one probe request per second.
PAYMENTS = quorate.Breaker(failures=5, percent=50, window_ms=1_000, open_ms=1_000, probes=1)
REFUNDS = quorate.Breaker(failures=2, percent=50, window_ms=1_000, open_ms=1_000, probes=1)


@quorate.task("orders.pay", breaker=PAYMENTS)
def pay(order: str, cents: int) -> dict[str, str]:
    """Charge the customer."""
    with _attempt(Step.PAY, order):
        return {"record_id": request_payment(open_shop().gateway, "/charges", order, cents, previous_id="")}


@quorate.task("orders.void", breaker=REFUNDS)
def void(order: str, cents: int, previous_id: str | None) -> dict[str, str]:
    """Undo the `pay` step: refund the order's charge, if any, and make the gateway reject later charges for it."""
    with _attempt(Step.VOID, order):
        return {"record_id": request_payment(open_shop().gateway, "/voids", order, cents, previous_id or "")}


@quorate.task("orders.reserve")
def reserve(order: str, warehouse: str, quantity: int, previous_id: str) -> dict[str, str]:
    """Take the goods off the shelf."""
    return _move(Step.RESERVE, order, warehouse, -quantity, previous_id)


@quorate.task("orders.put_back")
def put_back(order: str, warehouse: str, quantity: int, previous_id: str | None) -> dict[str, str]:
    """Undo the `reserve` step by returning the goods to stock. Unlike `reserve`, this task is not throttled."""
    with _attempt(Step.PUT_BACK, order) as fence:
        record_id = open_shop().inventory.undo(
            Step.PUT_BACK, Step.RESERVE, order, warehouse, quantity, previous_id or "", fence
        )
        return {"record_id": record_id}


@quorate.task("orders.ship")
def ship(order: str, country: str, previous_id: str) -> dict[str, str]:
    """Send the parcel to the customer."""
    return _send(Step.SHIP, order, country, previous_id)


@quorate.task("orders.sign")
def sign(order: str, country: str, previous_id: str) -> dict[str, str]:
    """Get the customer's signature for an expensive parcel."""
    return _send(Step.SIGN, order, country, previous_id)


@quorate.task("orders.recall")
def recall(order: str, country: str, previous_id: str | None) -> dict[str, str]:
    """Compensate `ship`: recall the parcel."""
    with _attempt(Step.RECALL, order) as fence:
        return {
            "record_id": open_shop().shipping.undo(Step.RECALL, Step.SHIP, order, country, previous_id or "", fence)
        }


@quorate.task("orders.collect")
def collect(order: str, country: str) -> dict[str, str]:
    """Collect the goods of a cancelled order from the customer."""
    return _send(Step.COLLECT, order, country, previous_id="")


@quorate.task("orders.restock")
def restock(order: str, warehouse: str, quantity: int, previous_id: str) -> dict[str, str]:
    """Add returned goods to the stock."""
    return _move(Step.RESTOCK, order, warehouse, quantity, previous_id)


@quorate.task("orders.refund", breaker=REFUNDS)
def refund(order: str, cents: int, previous_id: str) -> dict[str, str]:
    """Refund a cancelled order."""
    with _attempt(Step.REFUND, order):
        return {"record_id": request_payment(open_shop().gateway, "/refunds", order, cents, previous_id)}


@quorate.task("orders.write_off")
def write_off(order: str, warehouse: str, quantity: int) -> dict[str, str]:
    """Take lost or damaged goods off the shelf."""
    return _move(Step.WRITE_OFF, order, warehouse, -quantity, previous_id="")


@quorate.task("orders.report")
def report() -> dict[str, int]:
    """Write the scheduled report of how many parcels have been shipped."""
    context, shop = quorate.current(), open_shop()
    parcels = shop.shipping.count()
    shop.reports.file(context.task, parcels, context.raw_fence)
    return {"parcels": parcels}


@quorate.task("orders.sales")
def sales(part: dict[str, int]) -> Sales:
    """Fetch the sales totals for one shard of the orders."""
    return fetch_statement(open_shop().gateway, part["part"], part["of"])


@quorate.task("orders.add_up")
def add_up(results: list[Sales]) -> Sales:
    """Sum the totals of several shards."""
    return add(results)


def _move(step: Step, order: str, warehouse: str, change: int, previous_id: str) -> dict[str, str]:
    with _attempt(step, order) as fence:
        time.sleep(PICKING_S)
        return {"record_id": open_shop().inventory.move(step, order, warehouse, change, previous_id, fence)}


def _send(step: Step, order: str, country: str, previous_id: str) -> dict[str, str]:
    with _attempt(step, order) as fence:
        time.sleep(LABEL_S)
        return {"record_id": open_shop().shipping.send(step, order, country, previous_id, fence)}


@contextmanager
def _attempt(step: Step, order: str) -> Iterator[int]:
    """Log the attempt and yield its fencing token. A `PermanentError` fails the task without retries."""
    context = quorate.current()
    try:
        with open_shop().attempts.attempt(step, order, context.attempt, context.raw_fence):
            yield context.raw_fence
    except PermanentError as error:
        raise quorate.Fail(str(error), code="REFUSED") from error
