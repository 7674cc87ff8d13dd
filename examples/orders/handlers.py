"""What the peers run; the cluster file lists this module.

Law: a handler may run more than once, so each of these has its effect once per order: the gateway by its idempotency
key, the warehouse and the parcels by the order number, both turning away a holder whose fence is stale. What undoes a
step undoes whatever that step did, also nothing, and keeps a late attempt of it from doing it after all. None keeps
anything in memory between attempts.

Each step is handed what the step before told (`because`): a parcel names the movement that it carries, a movement the
receipt that paid for it. What undoes a step is handed what that step told; None where it told nothing.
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

# The warehouse's robot and the label printer take their time, as they do everywhere.
PICKING_S = 0.1
LABEL_S = 0.05

# While the gateway is down, one request a second finds out whether it is back; nobody else asks.
PAYMENTS = quorate.Breaker(failures=5, percent=50, window_ms=1_000, open_ms=1_000, probes=1)
REFUNDS = quorate.Breaker(failures=2, percent=50, window_ms=1_000, open_ms=1_000, probes=1)


@quorate.task("orders.pay", breaker=PAYMENTS)
def pay(order: str, cents: int) -> dict[str, str]:
    """Charge the customer."""
    with _attempt(Step.PAY, order):
        return {"told": request_payment(open_shop().gateway, "/charges", order, cents, because="")}


@quorate.task("orders.void", breaker=REFUNDS)
def void(order: str, cents: int, because: str | None) -> dict[str, str]:
    """Undo `pay`: whatever was charged goes back, and nothing is charged any more."""
    with _attempt(Step.VOID, order):
        return {"told": request_payment(open_shop().gateway, "/voids", order, cents, because or "")}


@quorate.task("orders.reserve")
def reserve(order: str, warehouse: str, quantity: int, because: str) -> dict[str, str]:
    """Take the goods off the shelf."""
    return _move(Step.RESERVE, order, warehouse, -quantity, because)


@quorate.task("orders.put_back")
def put_back(order: str, warehouse: str, quantity: int, because: str | None) -> dict[str, str]:
    """Undo `reserve`, by hand: the robots only bring what customers send."""
    with _attempt(Step.PUT_BACK, order) as fence:
        told = open_shop().inventory.undo(Step.PUT_BACK, Step.RESERVE, order, warehouse, quantity, because or "", fence)
        return {"told": told}


@quorate.task("orders.ship")
def ship(order: str, country: str, because: str) -> dict[str, str]:
    """Send the parcel to the customer."""
    return _send(Step.SHIP, order, country, because)


@quorate.task("orders.sign")
def sign(order: str, country: str, because: str) -> dict[str, str]:
    """Have the customer sign for a dear parcel."""
    return _send(Step.SIGN, order, country, because)


@quorate.task("orders.recall")
def recall(order: str, country: str, because: str | None) -> dict[str, str]:
    """Undo `ship`: have the parcel brought back."""
    with _attempt(Step.RECALL, order) as fence:
        return {"told": open_shop().shipping.undo(Step.RECALL, Step.SHIP, order, country, because or "", fence)}


@quorate.task("orders.collect")
def collect(order: str, country: str) -> dict[str, str]:
    """Have what was cancelled brought back."""
    return _send(Step.COLLECT, order, country, because="")


@quorate.task("orders.restock")
def restock(order: str, warehouse: str, quantity: int, because: str) -> dict[str, str]:
    """Put what came back onto the shelf."""
    return _move(Step.RESTOCK, order, warehouse, quantity, because)


@quorate.task("orders.refund", breaker=REFUNDS)
def refund(order: str, cents: int, because: str) -> dict[str, str]:
    """Give the money back."""
    with _attempt(Step.REFUND, order):
        return {"told": request_payment(open_shop().gateway, "/refunds", order, cents, because)}


@quorate.task("orders.write_off")
def write_off(order: str, warehouse: str, quantity: int) -> dict[str, str]:
    """Take lost or damaged goods off the shelf."""
    return _move(Step.WRITE_OFF, order, warehouse, -quantity, because="")


@quorate.task("orders.report")
def report() -> dict[str, int]:
    """The recurring one: how many parcels are out."""
    context, shop = quorate.current(), open_shop()
    parcels = shop.shipping.count()
    shop.reports.file(context.task, parcels, context.raw_fence)
    return {"parcels": parcels}


@quorate.task("orders.sales")
def sales(part: dict[str, int]) -> Sales:
    """One part of the day, as the gateway's statement has it."""
    return fetch_statement(open_shop().gateway, part["part"], part["of"])


@quorate.task("orders.add_up")
def add_up(results: list[Sales]) -> Sales:
    """Parts of the day taken together."""
    return add(results)


def _move(step: Step, order: str, warehouse: str, change: int, because: str) -> dict[str, str]:
    with _attempt(step, order) as fence:
        time.sleep(PICKING_S)
        return {"told": open_shop().inventory.move(step, order, warehouse, change, because, fence)}


def _send(step: Step, order: str, country: str, because: str) -> dict[str, str]:
    with _attempt(step, order) as fence:
        time.sleep(LABEL_S)
        return {"told": open_shop().shipping.send(step, order, country, because, fence)}


@contextmanager
def _attempt(step: Step, order: str) -> Iterator[int]:
    """Log the attempt; gives its fence. What is refused for good is not tried again."""
    context = quorate.current()
    try:
        with open_shop().attempts.attempt(step, order, context.attempt, context.raw_fence):
            yield context.raw_fence
    except PermanentError as refused:
        raise quorate.Fail(str(refused), code="REFUSED") from refused
