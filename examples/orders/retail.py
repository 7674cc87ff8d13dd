"""Read the UCI "Online Retail" CSV file (doi 10.24432/C5BW33), with one row per item or per invoice.

Invariant: every row either becomes part of an order or is skipped for a stated reason. `Anomalies` counts each
irregularity and describes how it was handled.
"""

import csv
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from datetime import datetime
from decimal import ROUND_HALF_UP, Decimal, InvalidOperation
from pathlib import Path
from typing import Any

from examples.orders.order import NUMBER_PATTERN, Kind, Order

REQUIRED_COLUMNS = ("InvoiceNo", "InvoiceDate", "CustomerID", "Country", "Quantity", "UnitPrice")
PER_ITEM_COLUMN = "StockCode"
BLANK = frozenset({"", "(blank)", "nan", "null", "none"})
# One in 50 registered customers is a VIP, chosen by total spending.
VIP_SHARE = 50


@dataclass(slots=True)
class Anomalies:
    """Counts of the irregularities in the input file."""

    rows: int = 0
    cancelled_rows: int = 0
    cancellations: int = 0
    listed_twice: int = 0
    identical_rows: int = 0
    identical_items: int = 0
    blank_rows: int = 0
    without_customer: int = 0
    zero_price_rows: int = 0
    free_of_charge: int = 0
    write_offs: int = 0
    american_dates: int = 0
    bookkeeping: int = 0
    contradictory: int = 0
    unreadable: int = 0
    unreadable_examples: list[str] = field(default_factory=list)

    def describe(self) -> list[tuple[str, int, str]]:
        """Return an (anomaly, count, handling) tuple for each row of the report."""
        return [
            ("rows read", self.rows, "total"),
            (
                "rows with a C number",
                self.cancelled_rows,
                f"{self.cancellations:,} cancellations: collected, restocked, refunded",
            ),
            (
                "invoices listed twice",
                self.listed_twice,
                "split at a minute boundary: merged, then submitted twice with one key",
            ),
            ("duplicate rows", self.identical_rows, "counted once in the order, submitted again under its key"),
            ("duplicate item lines", self.identical_items, "kept: the same item was scanned twice"),
            (
                "rows without a customer",
                self.blank_rows,
                f"{self.without_customer:,} guest orders, never VIP",
            ),
            (
                "rows with a zero price",
                self.zero_price_rows,
                (f"{self.free_of_charge:,} free orders without a payment step, {self.write_offs:,} write-offs"),
            ),
            ("write-offs (negative, zero price)", self.write_offs, "taken off the shelf, not paid, not shipped"),
            (
                "American dates (month/day/year)",
                self.american_dates,
                "read as month first, with or without leading zeros",
            ),
            ("bookkeeping (A numbers: bad debt)", self.bookkeeping, "skipped: not an order"),
            ("contradictory invoices", self.contradictory, "skipped: number, quantity and price are inconsistent"),
            ("unreadable rows", self.unreadable, "skipped: " + ("; ".join(self.unreadable_examples) or "none")),
        ]


@dataclass(slots=True)
class _Row:
    invoice: str
    at: datetime
    customer: str | None
    country: str
    quantity: int
    amount: Decimal
    """Quantity times unit price. It is negative for returns."""
    identity: tuple[str, ...]


@dataclass(slots=True)
class _Invoice:
    """The sum of all rows with the same invoice number."""

    first: _Row
    quantity: int = 0
    amount: Decimal = Decimal(0)
    customer: str | None = None
    submissions: int = 1
    seen: set[tuple[str, ...]] = field(default_factory=set)
    minutes: set[datetime] = field(default_factory=set)

    def add(self, row: _Row) -> None:
        self.quantity += row.quantity
        self.amount += row.amount
        self.customer = self.customer or row.customer
        self.seen.add(row.identity)
        self.minutes.add(row.at)


def read_retail(path: Path) -> tuple[list[Order], Anomalies]:
    """Read the CSV file, and return its orders together with counts of the irregularities in the data.

    The orders are in file order and include duplicates.

    Raises:
        ValueError: Required columns are missing.
        OSError: The file cannot be read.
    """
    # Only the unused Description column contains invalid UTF-8 (a Latin-1 pound sign), so `replace` is safe.
    with path.open(encoding="utf-8-sig", errors="replace", newline="") as file:
        table = csv.DictReader(file)
        missing = [name for name in REQUIRED_COLUMNS if name not in (table.fieldnames or ())]
        if missing:
            raise ValueError(
                f"{path}: got the columns {', '.join(table.fieldnames or ['(none)'])}, without {', '.join(missing)}; "
                'expected the "Online Retail" CSV, a row per item or per invoice'
            )
        anomalies = Anomalies()
        per_item = PER_ITEM_COLUMN in (table.fieldnames or ())
        invoices = _by_invoice(_rows(table, anomalies), anomalies, per_item=per_item)
    return list(_submissions(invoices, anomalies)), anomalies


def _rows(table: "csv.DictReader[str]", anomalies: Anomalies) -> Iterator[_Row]:
    for record in table:
        anomalies.rows += 1
        try:
            yield _row(record, anomalies)
        except (ValueError, InvalidOperation) as error:
            anomalies.unreadable += 1
            if len(anomalies.unreadable_examples) < 3:
                anomalies.unreadable_examples.append(f"line {table.line_num}: {_reason(error)}")


def _reason(error: Exception) -> str:
    # The message of a Decimal error is an unreadable list of signal classes.
    return "UnitPrice is not a number" if isinstance(error, InvalidOperation) else str(error)


def _row(record: dict[str, Any], anomalies: Anomalies) -> _Row:
    # A short row has None in its last columns, which would raise AttributeError below.
    if any(record[name] is None for name in REQUIRED_COLUMNS):
        raise ValueError("the row has fewer columns than the header")
    text = {name: record[name].strip() for name in REQUIRED_COLUMNS}
    invoice = text["InvoiceNo"].upper()
    if not NUMBER_PATTERN.fullmatch(invoice):
        raise ValueError(f"InvoiceNo is {invoice[:64]!r}, expected letters and digits")
    quantity = int(text["Quantity"])
    price = Decimal(text["UnitPrice"])
    if not price.is_finite():
        raise ValueError(f"UnitPrice is {text['UnitPrice']!r}, expected a number")
    at, american = _date(text["InvoiceDate"])
    customer = _customer(text["CustomerID"])
    anomalies.american_dates += american
    anomalies.cancelled_rows += invoice.startswith("C")
    anomalies.blank_rows += customer is None
    anomalies.zero_price_rows += price == 0
    return _Row(
        invoice=invoice,
        at=at,
        customer=customer,
        country=text["Country"] or "Unspecified",
        quantity=quantity,
        amount=quantity * price,
        identity=tuple(value for value in record.values() if isinstance(value, str)),
    )


def _date(text: str) -> tuple[datetime, bool]:
    """Parse an invoice date, and return it with a flag that is true if it was written as month/day/year."""
    if "/" not in text:
        return datetime.fromisoformat(text), False
    # strptime accepts both 12/1/2010 8:26 and 12/01/2010 08:26.
    return datetime.strptime(text, "%m/%d/%Y %H:%M"), True  # noqa: DTZ007 -- Invoices use the shop's local time.


def _customer(text: str) -> str | None:
    if text.lower() in BLANK:
        return None
    # Spreadsheet exports write IDs as floats, such as 17850.0.
    return text.removesuffix(".0")


def _by_invoice(rows: Iterable[_Row], anomalies: Anomalies, *, per_item: bool) -> list[_Invoice]:
    invoices: dict[str, _Invoice] = {}
    for row in rows:
        invoice = invoices.get(row.invoice)
        if invoice is None:
            invoice = invoices[row.invoice] = _Invoice(row)
        elif row.identity in invoice.seen:
            if not per_item:
                anomalies.identical_rows += 1
                invoice.submissions += 1
                continue
            anomalies.identical_items += 1
        invoice.add(row)
    for invoice in invoices.values():
        parts = len(invoice.minutes) if per_item else len(invoice.seen)
        anomalies.listed_twice += parts > 1
        invoice.submissions += parts - 1
    return list(invoices.values())


def _submissions(invoices: list[_Invoice], anomalies: Anomalies) -> Iterator[Order]:
    best = _best_customers(invoices)
    for invoice in invoices:
        kind = _kind(invoice, anomalies)
        if kind is None:
            continue
        order = Order(
            number=invoice.first.invoice,
            placed_at=invoice.first.at.isoformat(timespec="minutes"),
            customer=invoice.customer,
            country=invoice.first.country,
            quantity=abs(invoice.quantity),
            amount_cents=int((abs(invoice.amount) * 100).to_integral_value(ROUND_HALF_UP)),
            kind=kind,
            vip=invoice.customer in best,
        )
        anomalies.cancellations += kind is Kind.CANCELLATION
        anomalies.write_offs += kind is Kind.WRITE_OFF
        anomalies.without_customer += order.customer is None
        anomalies.free_of_charge += kind is Kind.SALE and order.amount_cents == 0
        for _ in range(invoice.submissions):
            yield order


def _kind(invoice: _Invoice, anomalies: Anomalies) -> Kind | None:
    """Classify an invoice as a sale, cancellation or write-off. If it is none of these, record why and return None."""
    first = invoice.first.invoice[0]
    if first == "A":
        anomalies.bookkeeping += 1
        return None
    if first == "C" and invoice.quantity < 0 and invoice.amount <= 0:
        return Kind.CANCELLATION
    if first.isdigit() and invoice.quantity < 0 and invoice.amount == 0:
        return Kind.WRITE_OFF
    if first.isdigit() and invoice.quantity > 0 and invoice.amount >= 0:
        return Kind.SALE
    anomalies.contradictory += 1
    return None


def _best_customers(invoices: list[_Invoice]) -> frozenset[str]:
    spent: dict[str, Decimal] = {}
    for invoice in invoices:
        if invoice.customer is not None:
            spent[invoice.customer] = spent.get(invoice.customer, Decimal(0)) + invoice.amount
    ranked = sorted(spent, key=lambda customer: (-spent[customer], customer))
    return frozenset(ranked[: max(1, len(ranked) // VIP_SHARE)]) if ranked else frozenset()
