"""Helpers that inject errors into the demo's records, for testing the audit."""

import msgspec

from examples.orders.checks import check
from examples.orders.checks.books import Books, TaskRecord
from examples.orders.gateway.ledger import LedgerLine, TransferKind
from examples.orders.order import Order, Step


def failed_checks(books: Books) -> set[str]:
    return {finding.name for finding in check(books) if not finding.ok}


def charge_of(books: Books, number: str) -> LedgerLine:
    return next(line for line in books.ledger if line.order == number)


def find_transfer(books: Books, order: Order, kind: TransferKind) -> LedgerLine:
    return next(line for line in books.ledger if (line.order, line.transfer) == (order.number, kind))


def without_line(books: Books, gone: LedgerLine) -> Books:
    return msgspec.structs.replace(books, ledger=tuple(line for line in books.ledger if line is not gone))


def with_line(books: Books, line: LedgerLine) -> Books:
    return msgspec.structs.replace(books, ledger=(*books.ledger, line))


def without_movement(books: Books, order: Order, step: Step) -> Books:
    kept = tuple(record for record in books.movements if (record.number, record.step) != (order.number, step))
    return msgspec.structs.replace(books, movements=kept)


def without_parcel(books: Books, order: Order, step: Step) -> Books:
    kept = tuple(record for record in books.parcels if (record.number, record.step) != (order.number, step))
    return msgspec.structs.replace(books, parcels=kept)


def with_tasks_on_all_peers(books: Books, *tasks: TaskRecord) -> Books:
    return msgspec.structs.replace(books, tasks_by_peer=dict.fromkeys(books.tasks_by_peer, tasks))


def with_tasks_on_one_peer(books: Books, *tasks: TaskRecord) -> Books:
    return msgspec.structs.replace(books, tasks_by_peer={**books.tasks_by_peer, "b": tasks})
