"""The application of the outage drill: orders that are charged at a bank and handed to a carrier.

The bank and the carrier write to a ledger file, and ignore a repeated idempotency key as real ones do.
"""

import os
from pathlib import Path

import quorate

DIRECTORY_VARIABLE = "OUTAGE_DRILL_DIRECTORY"
LEDGER = "ledger"
OUTAGE = "carrier-is-down"
PAGES, PAGE_BYTES = 10, 7_000

new_order = quorate.Signal("new_order", int)


def _book(order: int, account: str, amount: int) -> None:
    line = f"{quorate.current().call_id} {order} {account} {amount}\n"
    with Path(os.environ[DIRECTORY_VARIABLE], LEDGER).open("a") as ledger:
        ledger.write(line)


@quorate.step
def charge(order: int) -> None:
    _book(order, "charged", 1)


@quorate.step
def refund(order: int) -> None:
    _book(order, "charged", -1)


@quorate.step
def read_page(order: int, page: int) -> str:
    return f"{order}/{page}".ljust(PAGE_BYTES, ".")


@quorate.task("outage.ship")
def ship(order: int) -> None:
    if Path(os.environ[DIRECTORY_VARIABLE], OUTAGE).exists():
        raise ConnectionError("the carrier is down")
    _book(order, "shipped", 1)


@quorate.workflow("outage.plain")
def plain(order: int) -> None:
    charge(order)
    ship(order)


@quorate.workflow("outage.large")
def large(order: int) -> None:
    for page in range(PAGES):
        read_page(order, page)
    charge(order)
    ship(order)


def _sell_or_refund(order: int) -> None:
    with quorate.saga() as undo:
        undo(refund, order)
        charge(order)
        ship(order)


@quorate.workflow("outage.saga")
def saga(order: int) -> None:
    _sell_or_refund(order)


@quorate.workflow("outage.customer")
def customer(uses_sagas: bool) -> None:
    """An entity that handles the orders of one customer until none has arrived for a second."""
    while True:
        try:
            order = new_order.get(timeout=1)
        except TimeoutError:
            return
        if uses_sagas:
            _sell_or_refund(order)
        else:
            charge(order)
            ship(order)
