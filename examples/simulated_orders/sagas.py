"""An order saga that charges, reserves and ships, and compensates if the order cannot be completed.

The steps and the `safe` compensations use fencing tokens. The `racy` compensations deliberately do not, so two
attempts of a refund can both read the balance before either one writes.
"""

from collections.abc import Mapping
from typing import Any

import quorate
from examples.simulated_orders.partners import partners

SOLD_OUT, NO_ADDRESS = 3, 5
"""Every third order is sold out, and every fifth has an invalid address."""


@quorate.task("sagas.charge")
def charge(order: str, cents: int) -> None:
    fence = quorate.current().fence
    if not partners.bank.read(order, fence=fence):
        partners.bank.add(order, fence=fence, cents=cents)


@quorate.task("sagas.reserve")
def reserve(order: str, number: int) -> None:
    fence = quorate.current().fence
    if number % SOLD_OUT == 0:
        raise quorate.Fail(f"the goods for {order} are sold out", code="SOLD_OUT")
    if not partners.warehouse.read(order, fence=fence):
        partners.warehouse.add(order, fence=fence, pieces=-1)


@quorate.task("sagas.ship")
def ship(order: str, number: int) -> None:
    fence = quorate.current().fence
    if number % NO_ADDRESS == 0:
        raise quorate.Fail(f"{order} has an invalid address", code="ADDRESS")
    if not partners.carrier.read(order, fence=fence):
        partners.carrier.add(order, fence=fence, parcel=order)


@quorate.task("safe.refund")
def safe_refund(order: str) -> None:
    """Refund the charged amount.

    Passing the fencing token makes the bank reject a delayed charge that arrives later.
    """
    fence = quorate.current().fence
    paid = sum(entry["cents"] for entry in partners.bank.read(order, fence=fence))
    if paid:
        partners.bank.add(order, fence=fence, cents=-paid)


@quorate.task("safe.restock")
def safe_restock(order: str) -> None:
    fence = quorate.current().fence
    taken = sum(entry["pieces"] for entry in partners.warehouse.read(order, fence=fence))
    if taken:
        partners.warehouse.add(order, fence=fence, pieces=-taken)


@quorate.task("racy.refund")
def racy_refund(order: str) -> None:
    paid = sum(entry["cents"] for entry in partners.bank.read(order))
    if paid:
        partners.bank.add(order, cents=-paid)


@quorate.task("racy.restock")
def racy_restock(order: str) -> None:
    taken = sum(entry["pieces"] for entry in partners.warehouse.read(order))
    if taken:
        partners.warehouse.add(order, pieces=-taken)


def steps(order: str, number: int, cents: int, variant: str) -> list[Mapping[str, Any]]:
    """Return the steps of an order's saga, with either the correct (`safe`) or the buggy (`racy`) compensations.

    The last step has no compensation, because no later step can fail.
    """
    return [
        quorate.step(charge.request(order, cents), compensate={"handler": f"{variant}.refund", "args": [order]}),
        quorate.step(reserve.request(order, number), compensate={"handler": f"{variant}.restock", "args": [order]}),
        quorate.step(ship.request(order, number)),
    ]


def can_complete(number: int) -> bool:
    return number % SOLD_OUT != 0 and number % NO_ADDRESS != 0
