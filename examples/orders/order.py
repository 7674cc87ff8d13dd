"""Orders and their processing steps.

The order number is the idempotency key for an order's tasks, payment, stock movement and parcel. The steps depend only
on the order's kind and amount.
"""

import re
from collections.abc import Iterable, Iterator
from enum import StrEnum

import msgspec

# Order numbers become part of task keys, so their characters are restricted.
NUMBER_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")


class Kind(StrEnum):
    SALE = "sale"
    CANCELLATION = "cancellation"
    """A return with a refund. It has its own number and does not refer to the original sale."""
    WRITE_OFF = "write_off"
    """Lost or damaged goods, which leave the stock without payment or shipping."""


class Step(StrEnum):
    PAY = "pay"
    RESERVE = "reserve"
    SHIP = "ship"
    SIGN = "sign"
    """The customer signs for an expensive parcel."""
    COLLECT = "collect"
    RESTOCK = "restock"
    REFUND = "refund"
    WRITE_OFF = "write_off"
    VOID = "void"
    """Compensates PAY by refunding the charge."""
    PUT_BACK = "put_back"
    """Compensates RESERVE by returning the goods to stock."""
    RECALL = "recall"
    """Compensates SHIP by recalling the parcel."""
    REPORT = "report"
    """The scheduled report, which belongs to no order."""


SIGNATURE_THRESHOLD_CENTS = 250_000


class Order(msgspec.Struct, frozen=True, forbid_unknown_fields=True, gc=False):
    """A sale, cancellation or write-off.

    `quantity` and `amount_cents` are never negative. `kind` determines whether goods and money enter or leave the shop.
    """

    number: str
    placed_at: str
    """Local time of the shop, ISO 8601 to the minute."""
    customer: str | None
    """The customer ID, or None for a guest order."""
    country: str
    quantity: int
    amount_cents: int
    kind: Kind = Kind.SALE
    vip: bool = False

    def __post_init__(self) -> None:
        if not NUMBER_PATTERN.fullmatch(self.number):
            raise ValueError(f"order number {self.number!r}: expected 1 to 64 letters, digits, `.`, `_` and `-`")
        if self.quantity <= 0:
            raise ValueError(
                f"order {self.number}: quantity is {self.quantity}, expected 1 or more; use `kind` for returns"
            )
        if self.amount_cents < 0:
            raise ValueError(
                f"order {self.number}: amount_cents is {self.amount_cents}, expected 0 or more; use `kind` for refunds"
            )


def steps_of(order: Order) -> tuple[Step, ...]:
    """Return an order's steps in execution order. Free orders have no payment or refund step."""
    free = order.amount_cents == 0
    match order.kind:
        case Kind.SALE:
            signed = (Step.SIGN,) if order.amount_cents >= SIGNATURE_THRESHOLD_CENTS else ()
            return (*(() if free else (Step.PAY,)), Step.RESERVE, Step.SHIP, *signed)
        case Kind.CANCELLATION:
            return (Step.COLLECT, Step.RESTOCK) if free else (Step.COLLECT, Step.RESTOCK, Step.REFUND)
        case Kind.WRITE_OFF:
            return (Step.WRITE_OFF,)


def stock_change(order: Order) -> int:
    """Return the number of units by which the order changes the stock in its country's warehouse."""
    return order.quantity if order.kind is Kind.CANCELLATION else -order.quantity


def write_ndjson(orders: Iterable[Order]) -> Iterator[bytes]:
    """Encode each order as a JSON line."""
    encoder = msgspec.json.Encoder()
    for order in orders:
        yield encoder.encode(order) + b"\n"


def read_ndjson(lines: Iterable[bytes]) -> Iterator[Order]:
    """Decode one order per line. An invalid line raises `ValueError` with its line number."""
    decoder = msgspec.json.Decoder(Order)
    for number, line in enumerate(lines, start=1):
        if not line.strip():
            continue
        try:
            yield decoder.decode(line)
        except (msgspec.DecodeError, ValueError) as error:
            raise ValueError(f"line {number} is not a valid order: {error}") from error
