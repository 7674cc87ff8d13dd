"""Find the receipt, stock movement or parcel that proves that a step of an order really ran."""

from typing import NamedTuple

from examples.orders.checks.books import Books
from examples.orders.expectations import COMPENSATIONS
from examples.orders.gateway.ledger import LedgerLine, LedgerOutcome, TransferKind
from examples.orders.order import Kind, Order, Step
from examples.orders.shop.inventory import Movement
from examples.orders.shop.shipping import Parcel

UNDOES = {compensation: step for step, compensation in COMPENSATIONS.items()}


class Evidence(NamedTuple):
    at_ns: int
    record_id: str
    previous_id: str


def evidence_of(books: Books) -> dict[tuple[Step, str], Evidence]:
    """Return the first receipt, stock movement or parcel for each (step, order number)."""
    evidence: dict[tuple[Step, str], Evidence] = {}
    by_number = {order.number: order for order in books.orders}
    for line in books.ledger:
        if line.outcome in (LedgerOutcome.MOVED, LedgerOutcome.VOIDED):
            name = (_step_of(line, by_number.get(line.order)), line.order)
            evidence.setdefault(name, Evidence(line.at_ns, line.receipt, line.previous_id))
    records: tuple[Movement | Parcel, ...] = (*books.movements, *books.parcels)
    for record in records:
        evidence.setdefault((record.step, record.number), Evidence(record.at_ns, record.id, record.previous_id))
    return evidence


def _step_of(line: LedgerLine, order: Order | None) -> Step:
    if line.transfer is TransferKind.CHARGE:
        return Step.PAY
    return Step.VOID if order is None or order.kind is Kind.SALE else Step.REFUND
