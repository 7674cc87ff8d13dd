"""The whole application: a shop that sells goods, takes returns and writes off losses.

A step can run more than once, so the services recognize a repeated request by its action and order number.
"""

import json
from collections import Counter
from dataclasses import dataclass
from datetime import timedelta
from typing import Literal

import quorate
from examples.orders.services import Unavailable, call
from quorate.types import TaskOptions

ROBOTS = 8
SIGNATURE_CENTS = 250_000
RETRY = quorate.Retry(max=1_000, schedule=(0.2, 0.5, 1, 2), on=Unavailable)  # A slow service must not fail an order.
BREAKER = quorate.Breaker(failures=2, window_ms=1_000, open_ms=1_000)

signature = quorate.Signal("signature", bool)


@dataclass(frozen=True)
class Order:
    number: str
    kind: Literal["sell", "take_back", "write_off"]
    country: str
    quantity: int
    cents: int
    priority: int = 0


@quorate.workflow("orders.sell")
def sell(order: Order) -> str:
    with quorate.saga():  # If the block fails, the compensations of its calls run in reverse order.
        receipt = charge(order) if order.cents else ""
        goods = reserve.options(**use_robot(order))(order, after=receipt)
        parcel = ship(order, after=goods)
        if order.cents >= SIGNATURE_CENTS and not signature.get(timeout=timedelta(days=3)):
            raise quorate.Fail("the customer refused the parcel")
    return parcel


@quorate.workflow("orders.take_back")
def take_back(order: Order) -> str:
    parcel = collect(order)
    goods = move.options(**use_robot(order))("warehouse.restock", order, after=parcel)
    return refund(order, after=goods) if order.cents else goods


@quorate.workflow("orders.write_off")
def write_off(order: Order) -> str:
    return move.options(**use_robot(order))("warehouse.write_off", order)


def use_robot(order: Order) -> TaskOptions:
    """Make a task wait for one of the warehouse's robots, which all peers share. VIP orders go first."""
    return {"throttle": {"key": f"robots:{order.country}", "running": ROBOTS}, "priority": order.priority}


def send(action: str, order: Order, after: str = "") -> str:
    return call(action, order.number, order.quantity, order.country, after)


# A step runs inside its workflow. A task runs on any peer, and can have a circuit breaker, a throttle or a priority.
@quorate.step("orders.ship", retry=RETRY)
def ship(order: Order, after: str) -> str:
    return send("carrier.ship", order, after)


@ship.compensation
@quorate.step("orders.recall", retry=RETRY)
def recall(order: Order, after: str) -> str:  # noqa: ARG001 - a compensation has the parameters of its call
    return send("carrier.recall", order)


@quorate.step("orders.collect", retry=RETRY)
def collect(order: Order) -> str:
    return send("carrier.collect", order)


@quorate.task("orders.reserve", retry=RETRY)
def reserve(order: Order, after: str) -> str:
    return send("warehouse.reserve", order, after)


@reserve.compensation
@quorate.step("orders.put_back", retry=RETRY)
def put_back(order: Order, after: str) -> str:  # noqa: ARG001
    return send("warehouse.put_back", order)


@quorate.task("orders.move", retry=RETRY)
def move(action: str, order: Order, after: str = "") -> str:
    return send(action, order, after)


@quorate.task("orders.charge", retry=RETRY, breaker=BREAKER)
def charge(order: Order) -> str:
    return call("bank.charge", order.number, order.cents, order.country)


@charge.compensation
@quorate.task("orders.void", retry=RETRY, breaker=BREAKER)
def void(order: Order) -> str:
    return call("bank.void", order.number, order.cents, order.country)


@quorate.task("orders.refund", retry=RETRY, breaker=BREAKER)
def refund(order: Order, after: str) -> str:
    return call("bank.refund", order.number, order.cents, order.country, after)


@quorate.task("orders.report", retry=RETRY, priority=100)
def report() -> str:
    return call("office.report", quorate.current().task)


@quorate.task("orders.statement", retry=RETRY)
def statement(country: str) -> dict[str, int]:
    return dict(json.loads(call("office.statement", quorate.current().task, country=country)))


@quorate.workflow("orders.total_sales")
def total_sales(countries: list[str]) -> dict[str, int]:
    statements = quorate.gather([statement.submit(country) for country in countries])
    return dict(sum(map(Counter, statements), Counter[str]()))
