"""The application of the outage drill: orders that are charged at a bank and handed to a carrier.

The services write each request to a ledger file, with the call ID as its idempotency key. Like real ones, they
recognize a repetition only by that key. `read_balances` applies the requests as they would.
"""

import asyncio
import os
from collections import Counter
from pathlib import Path

import quorate

DIRECTORY_VARIABLE = "OUTAGE_DRILL_DIRECTORY"
LEDGER = "ledger"
OUTAGE = "carrier-is-down"
PAGES = 10
PAGE_BYTES = 7_000

new_order = quorate.Signal("new_order", int)
approval = quorate.Signal("approval", int)
approval_request = quorate.Update("approval_request", int, int)


def read_balances(directory: Path) -> Counter[tuple[int, str]]:
    """Return the net effect on each account of each order."""
    balances = Counter[tuple[int, str]]()
    keys = set[str]()
    for line in (directory / LEDGER).read_text().splitlines():
        key, order, account, amount = line.split()
        if key not in keys:
            keys.add(key)
            entry = (int(order), account)
            balances[entry] = max(0, balances[entry] + int(amount))  # A compensation may have nothing to undo.
    return +balances


def _book(order: int, account: str, amount: int) -> None:
    line = f"{quorate.current().call_id} {order} {account} {amount}\n"
    with Path(os.environ[DIRECTORY_VARIABLE], LEDGER).open("a") as ledger:
        ledger.write(line)


@quorate.step
def charge(order: int) -> None:
    _book(order, "charged", 1)


@charge.compensation
@quorate.step
def refund(order: int) -> None:
    _book(order, "charged", -1)


@quorate.task("outage.reserve")
def reserve(order: int) -> None:
    _book(order, "reserved", 1)


@reserve.compensation
@quorate.task("outage.release")
def release(order: int) -> None:
    _book(order, "reserved", -1)


@quorate.step
async def send_invoice(order: int) -> None:
    _book(order, "invoiced", 1)


@quorate.task("outage.collect")
def collect(order: int) -> None:
    _book(order, "charged", 1)


@quorate.step
def report_delay(order: int) -> None:
    _book(order, "delayed", 1)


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
    with quorate.saga():
        charge(order)
        ship(order)


@quorate.workflow("outage.saga")
def saga(order: int) -> None:
    _sell_or_refund(order)


def _reserve_and_ship(order: int) -> None:
    with quorate.saga():
        reserve(order)
        ship(order)


@quorate.workflow("outage.charge_before_saga")
def charge_before_saga(order: int) -> None:
    charge(order)
    _reserve_and_ship(order)


def _await_approval(by_update: bool) -> int:
    """Return the number of the approved order. The approver sends it only once."""
    if not by_update:
        return approval.get()
    request = approval_request.get()
    request.reply(request.value)
    return request.value


@quorate.workflow("outage.approval_before_saga")
def approval_before_saga(order: int, by_update: bool) -> None:
    charge(order)
    _reserve_and_ship(_await_approval(by_update))


@quorate.workflow("outage.approval_in_saga")
def approval_in_saga(order: int, by_update: bool) -> None:
    with quorate.saga():
        charge(order)
        ship(_await_approval(by_update))


@quorate.workflow("outage.call_after_error")
def call_after_error(order: int) -> None:
    charge(order)
    try:
        ship(order)
    except ConnectionError:
        report_delay(order)
        raise


async def _bill(order: int) -> None:
    await collect.submit(order)
    await send_invoice(order)


@quorate.workflow("outage.branches")
async def branches(order: int) -> None:
    await asyncio.gather(_bill(order), ship.submit(order))


@quorate.workflow("outage.failing_saga_in_branch")
async def failing_saga_in_branch(order: int) -> None:
    async def deliver() -> None:
        async with quorate.saga():
            await reserve.submit(order)
            await ship.submit(order)

    await asyncio.gather(_bill(order), deliver())


@quorate.workflow("outage.cancelled_saga_in_branch")
async def cancelled_saga_in_branch(order: int) -> None:
    shipped = asyncio.Event()

    async def hold_stock() -> None:
        async with quorate.saga():
            await reserve.submit(order)
            await shipped.wait()

    async with asyncio.TaskGroup() as group:
        group.create_task(hold_stock())
        await collect.submit(order)
        await ship.submit(order)
        shipped.set()


@quorate.workflow("outage.delivery")
def delivery(order: int) -> None:
    _reserve_and_ship(order)


@quorate.workflow("outage.saga_in_child")
def saga_in_child(order: int) -> None:
    charge(order)
    delivery(order)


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
