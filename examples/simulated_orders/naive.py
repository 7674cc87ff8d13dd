"""An order workflow with a deliberate race: each step checks whether it has already run, and then acts."""

import quorate
from examples.simulated_orders.partners import partners


@quorate.task("naive.charge")
def charge(order: str, cents: int) -> None:
    if not partners.bank.read(order):
        partners.bank.add(order, cents=cents)


@quorate.task("naive.reserve")
def reserve(order: str) -> None:
    if not partners.warehouse.read(order):
        partners.warehouse.add(order, pieces=1)


@quorate.task("naive.ship")
def ship(order: str) -> None:
    if not partners.carrier.read(order):
        partners.carrier.add(order, parcel=order)


@quorate.task("naive.place")
def place(order: str, cents: int) -> None:
    """Submit the order's charge, reservation and shipping tasks. They are created only if this task succeeds."""
    charged = charge.submit(order, cents)
    reserved = reserve.options(after=[charged]).submit(order)
    ship.options(after=[reserved]).submit(order)
