"""Handlers that give the dashboard logs, progress and failures to show in `make explore`. The audit ignores them."""

import logging
import random
import time

import quorate
from examples.orders.shop import Order

VAT_PERCENT = {"United Kingdom": 20, "Germany": 19, "Belgium": 21}
"""The table is incomplete on purpose, so invoices for other countries fail with a `KeyError`."""

log = logging.getLogger("back_office")


@quorate.task("billing.send_invoice", queue="billing", retry=quorate.Retry(max=2, on=ConnectionResetError))
def send_invoice(order: Order) -> int:
    log.info("Preparing the invoice for order %s (%s)", order.number, order.country)
    if random.random() < 0.15:
        raise ConnectionResetError("the mail server closed the connection")
    return order.cents * VAT_PERCENT[order.country] // 100


@quorate.task("billing.export_ledger", queue="billing", timeout=300, cron="every 60s")
def export_ledger() -> None:
    for page in range(1, 51):
        time.sleep(1)
        log.info("Exported page %d", page)
        quorate.current().progress(page, 50, "Exporting the ledger")


@quorate.task("marketing.send_newsletter", queue="marketing")
def send_newsletter(country: str) -> None:
    log.info("Sending the newsletter for %s", country)


@quorate.task("warehouse.count_stock", idempotent=True, partition=quorate.Partition(island="run", on_conflict="ask"))
def count_stock(shelf: str) -> dict[str, int]:
    """Count the goods on a shelf. If both sides of a partition count them, an operator chooses the result."""
    return {shelf: random.randint(100, 999)}
