"""The corrected order workflow, which passes the attempt's fencing token with every read and write.

Once a service has seen a token, even in a read, it rejects all lower tokens. An earlier attempt that was frozen between
its read and its write therefore cannot repeat the work of the attempt that replaced it.
"""

import quorate
from examples.simulated_orders.partners import partners


@quorate.task("fenced.charge")
def charge(order: str, cents: int) -> None:
    fence = quorate.current().fence
    if not partners.bank.read(order, fence=fence):
        partners.bank.add(order, fence=fence, cents=cents)


@quorate.task("fenced.reserve")
def reserve(order: str) -> None:
    fence = quorate.current().fence
    if not partners.warehouse.read(order, fence=fence):
        partners.warehouse.add(order, fence=fence, pieces=1)


@quorate.task("fenced.ship")
def ship(order: str) -> None:
    fence = quorate.current().fence
    if not partners.carrier.read(order, fence=fence):
        partners.carrier.add(order, fence=fence, parcel=order)


@quorate.task("fenced.place")
def place(order: str, cents: int) -> None:
    """Submit the order's charge, reservation and shipping tasks. They are created only if this task succeeds."""
    charged = charge.submit(order, cents)
    reserved = reserve.options(after=[charged]).submit(order)
    ship.options(after=[reserved]).submit(order)
