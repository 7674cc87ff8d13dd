"""Generate realistic orders deterministically from a seed.

The orders are synthetic. Their distributions approximate those of a British online shop in 2011 ("Online Retail", D.
Chen, 2015, doi 10.24432/C5BW33, CC BY 4.0). Some orders are submitted twice to exercise idempotency keys.

Run with `python -m examples.orders.generator --orders 5000 --seed 2011 > orders.ndjson`.
"""

import sys
from collections.abc import Iterator
from datetime import datetime, timedelta
from random import Random

import click

from examples.orders.order import Kind, Order, write_ndjson

# Invoices per country in the real data set, without the rarest countries.
COUNTRIES = {
    "United Kingdom": 23_534,
    "Germany": 603,
    "France": 462,
    "EIRE": 361,
    "Belgium": 119,
    "Spain": 105,
    "Netherlands": 101,
    "Switzerland": 74,
    "Portugal": 71,
    "Australia": 69,
    "Italy": 55,
    "Finland": 48,
    "Sweden": 46,
    "Norway": 40,
    "Channel Islands": 33,
    "Japan": 29,
    "Poland": 24,
    "Denmark": 21,
    "Unspecified": 13,
}
CANCELLATIONS = 0.15
WRITE_OFFS = 0.05
FREE_OF_CHARGE = 0.03
WITHOUT_ACCOUNT = 0.09
"""The fraction of orders placed by guests, who have no customer ID.

In the real data set, 14% of orders have no customer ID. This value is lower because write-offs account for the rest.
"""
REPEATS = 0.03
REPEATED_WITHIN = 400
"""Maximum number of submissions between an order and its duplicate."""
CUSTOMERS = 1_200
VIP_CUSTOMERS = 12
VIP_ORDERS = 0.10
MEDIAN_UNITS, SPREAD_UNITS = 150.0, 1.3
MEDIAN_PRICE_CENTS, SPREAD_PRICE = 290.0, 0.6
FIRST_NUMBER = 600_001
OPENING_DAY = datetime(2011, 1, 4, 8, 0)  # noqa: DTZ001 -- Invoices use the shop's local time.


def generate(count: int, seed: int) -> Iterator[Order]:
    """Yield `count` distinct orders, interleaved with some duplicates."""
    random = Random(seed)
    countries, weights = list(COUNTRIES), list(COUNTRIES.values())
    duplicates: list[tuple[int, Order]] = []
    now = OPENING_DAY
    for position in range(count):
        now += timedelta(minutes=random.randint(0, 9))
        country = random.choices(countries, weights)[0]
        order = _order(random, FIRST_NUMBER + position, now, country)
        yield order
        if random.random() < REPEATS:
            duplicates.append((position + random.randint(1, REPEATED_WITHIN), order))
        due = [repeat for repeat in duplicates if repeat[0] <= position]
        duplicates = [repeat for repeat in duplicates if repeat[0] > position]
        yield from (order for _, order in due)
    yield from (order for _, order in duplicates)


def _order(random: Random, number: int, at: datetime, country: str) -> Order:
    quantity = max(1, round(random.lognormvariate(0, SPREAD_UNITS) * MEDIAN_UNITS))
    price_cents = max(1, round(random.lognormvariate(0, SPREAD_PRICE) * MEDIAN_PRICE_CENTS))
    vip, customer = _customer(random)
    placed_at = at.isoformat(timespec="minutes")
    sample = random.random()
    if sample < CANCELLATIONS:
        part = max(1, quantity // 10)
        return Order(f"C{number}", placed_at, customer, country, part, part * price_cents, Kind.CANCELLATION, vip)
    if sample < CANCELLATIONS + WRITE_OFFS:
        return Order(str(number), placed_at, None, country, max(1, quantity // 5), 0, Kind.WRITE_OFF)
    if sample < CANCELLATIONS + WRITE_OFFS + FREE_OF_CHARGE:
        return Order(str(number), placed_at, customer, country, quantity, 0, Kind.SALE, vip)
    return Order(str(number), placed_at, customer, country, quantity, quantity * price_cents, Kind.SALE, vip)


def _customer(random: Random) -> tuple[bool, str | None]:
    """Return the VIP status and ID of a random customer. A few customers place most of the orders."""
    sample = random.random()
    if sample < WITHOUT_ACCOUNT:
        return False, None
    if sample < WITHOUT_ACCOUNT + VIP_ORDERS:
        return True, str(12_000 + random.randrange(VIP_CUSTOMERS))
    rank = min(CUSTOMERS - 1, int(random.paretovariate(0.6)))
    return False, str(12_000 + VIP_CUSTOMERS + rank)


@click.command(help="Write seeded orders as NDJSON to standard output.")
@click.option("--orders", "count", type=click.IntRange(1, 1_000_000), default=5_000, show_default=True, envvar="ORDERS")
@click.option("--seed", type=int, default=2011, show_default=True, envvar="SEED")
def main(count: int, seed: int) -> None:
    sys.stdout.buffer.writelines(write_ndjson(generate(count, seed)))


if __name__ == "__main__":
    main()
