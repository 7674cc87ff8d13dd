"""Generate orders, or read them from the UCI "Online Retail" data set (D. Chen, 2015, doi 10.24432/C5BW33).

Both sources repeat some orders, as customers and their browsers do.
"""

import csv
import re
from collections import Counter, defaultdict
from decimal import ROUND_HALF_UP, Decimal
from pathlib import Path
from random import Random
from typing import NamedTuple

from examples.orders.shop import Order

VIP_PRIORITY = 50
COUNTRIES = {"United Kingdom": 900, "Germany": 25, "France": 20, "EIRE": 15, "Belgium": 5, "Spain": 5, "Japan": 5}
COLUMNS = ("InvoiceNo", "InvoiceDate", "CustomerID", "Country", "Quantity", "UnitPrice")
NO_CUSTOMER = ("", "(blank)", "nan", "null", "none")


class Row(NamedTuple):
    date: str
    customer: str
    country: str
    quantity: int
    price: Decimal


def generate(count: int, seed: int) -> list[Order]:
    """Return `count` distinct orders and some duplicates, with distributions like those of the real data."""
    random, orders = Random(seed), []
    for number in map(str, range(600_001, 600_001 + count)):
        (country,) = random.choices(list(COUNTRIES), list(COUNTRIES.values()))
        quantity = round(random.lognormvariate(5, 1.3)) + 1
        cents = quantity * round(random.lognormvariate(5.7, 0.6)) if random.random() > 0.03 else 0
        priority = VIP_PRIORITY if random.random() < 0.1 else 0
        sale = Order(number, "sell", country, quantity, cents, priority)
        returned = Order(f"C{number}", "take_back", country, quantity, cents, priority)
        orders += random.choices([sale, returned, Order(number, "write_off", country, quantity, 0)], [80, 15, 5])
        if random.random() < 0.03:
            orders.append(random.choice(orders[-400:]))
    return orders


def read_retail(path: Path) -> tuple[list[Order], Counter[str]]:
    """Read a CSV file with a row per item or per invoice. Return the orders and a count of each irregularity."""
    notes = Counter[str]()
    invoices, has_items = _read_invoices(path, notes)
    spending = defaultdict[str, Decimal](Decimal)
    for row in (row for rows in invoices.values() for row in rows if row.customer.lower() not in NO_CUSTOMER):
        spending[row.customer] += row.quantity * row.price
    vips = set(sorted(spending, key=spending.__getitem__, reverse=True)[: max(1, len(spending) // 50)])
    orders: list[Order] = []
    for number, rows in invoices.items():
        # An item can be scanned twice, whereas a repeated invoice is a duplicate.
        parts = rows if has_items else set(rows)
        quantity = sum(row.quantity for row in parts)
        amount = sum((row.quantity * row.price for row in parts), Decimal(0))
        cents = int((abs(amount) * 100).to_integral_value(ROUND_HALF_UP))
        fields = (rows[0].country, abs(quantity), cents, VIP_PRIORITY if rows[0].customer in vips else 0)
        if number[0] == "C" and quantity < 0 and amount <= 0:
            order = Order(number, "take_back", *fields)
        elif number[0].isdigit() and (quantity > 0 <= amount or quantity < 0 == amount):
            order = Order(number, "sell" if quantity > 0 else "write_off", *fields)
        else:
            notes["accounting entries or contradictory invoices were skipped"] += 1
            continue
        submissions = len({row.date for row in rows}) if has_items else len(rows)
        notes["invoices are listed in several parts, which were merged and are each submitted"] += submissions > 1
        notes["orders have no customer ID and are never VIP orders"] += rows[0].customer.lower() in NO_CUSTOMER
        notes["orders are returns"] += order.kind == "take_back"
        notes["orders are write-offs, with a negative quantity and no price"] += order.kind == "write_off"
        notes["sales are free of charge"] += order.kind == "sell" and not cents
        orders += [order] * submissions
    return orders, +notes


def _read_invoices(path: Path, notes: Counter[str]) -> tuple[dict[str, list[Row]], bool]:
    invoices: dict[str, list[Row]] = {}
    unreadable = []
    # Only the unused Description column contains invalid UTF-8.
    with path.open(encoding="utf-8-sig", errors="replace", newline="") as file:
        table = csv.DictReader(file, restval="")
        if missing := [name for name in COLUMNS if name not in (table.fieldnames or ())]:
            raise ValueError(f'{path} lacks the columns {", ".join(missing)}; expected the "Online Retail" CSV file')
        for line in table:
            number, date, customer, country, quantity, price = (line[name].strip() for name in COLUMNS)
            if re.fullmatch(r"\w{1,64} -?\d+ -?\d*\.?\d+", f"{number} {quantity} {price}", re.ASCII):
                row = Row(date, customer.removesuffix(".0"), country or "Unspecified", int(quantity), Decimal(price))
                invoices.setdefault(number.upper(), []).append(row)
            else:
                unreadable.append(table.line_num)
    if unreadable:
        notes[f"unreadable rows were skipped, the first in line {unreadable[0]}"] = len(unreadable)
    return invoices, "StockCode" in (table.fieldnames or ())
