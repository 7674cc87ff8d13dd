"""Back-office handlers, which give the dashboard logs, progress and failures to show in `make explore`.

They are not part of an order's workflow, and the audit ignores them.
"""

import logging
import random
import time

import quorate

VAT_PERCENT = {"United Kingdom": 20, "Germany": 19, "France": 20, "EIRE": 23, "Belgium": 21}
"""The table is incomplete on purpose, so invoices for other countries fail with a `KeyError`."""
MAIL_FAILURE_RATE = 0.15
EXPORT_PAGES = 50
EXPORT_PAGE_S = 1.0

log = logging.getLogger("back_office")


@quorate.task("billing.send_invoice")
def send_invoice(order: str, country: str, cents: int) -> dict[str, int]:
    """Compute an order's VAT and send the invoice through an unreliable mail server."""
    log.info("Preparing the invoice for order %s (%s)", order, country)
    vat_cents = cents * VAT_PERCENT[country] // 100
    _send_mail(f"Invoice {order}")
    return {"vat_cents": vat_cents}


@quorate.task("billing.export_ledger", timeout=300)
def export_ledger() -> dict[str, int]:
    """Simulate a long export that reports its progress."""
    for page in range(1, EXPORT_PAGES + 1):
        time.sleep(EXPORT_PAGE_S)
        log.info("Exported page %d", page)
        quorate.current().progress(page, EXPORT_PAGES, "Exporting the ledger")
    return {"pages": EXPORT_PAGES}


@quorate.task("marketing.send_newsletter")
def send_newsletter(country: str) -> None:
    _send_mail(f"Newsletter for {country}")


@quorate.task("warehouse.count_stock", idempotent=True, partition=quorate.Partition(island="run", on_conflict="ask"))
def count_stock(shelf: str) -> dict[str, str | int]:
    """Count the goods on a shelf. If both sides of a partition count them, an operator chooses the result."""
    return {"shelf": shelf, "units": random.randint(100, 999)}


def _send_mail(subject: str) -> None:
    log.info("Sending %r", subject)
    if random.random() < MAIL_FAILURE_RATE:
        raise ConnectionResetError("the mail server closed the connection")
