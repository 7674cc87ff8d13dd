"""Test that the demo's audit detects errors in saga compensation."""

from collections.abc import Callable

import msgspec
import pytest

from examples.orders.checks.books import Books, SagaRecord
from examples.orders.gateway.ledger import LedgerOutcome, TransferKind
from examples.orders.order import Step
from tests.examples.orders.mutations import (
    failed_checks,
    find_transfer,
    with_line,
    with_tasks_on_all_peers,
    without_line,
    without_movement,
    without_parcel,
)
from tests.examples.orders.records import (
    GIFT,
    NO_ADDRESS,
    NOT_SIGNED,
    SALE,
    SOLD_OUT,
    balanced_books,
)


def never_refunded(books: Books) -> Books:
    return without_line(books, find_transfer(books, SOLD_OUT, TransferKind.REFUND))


def refunded_twice_what_was_undone(books: Books) -> Books:
    again = msgspec.structs.replace(find_transfer(books, NO_ADDRESS, TransferKind.REFUND), receipt="receipt-again")
    return with_line(books, again)


def refunded_though_it_was_sent(books: Books) -> Books:
    back = msgspec.structs.replace(
        find_transfer(books, NO_ADDRESS, TransferKind.REFUND), order=SALE.number, key=SALE.number
    )
    return with_line(books, msgspec.structs.replace(back, cents=SALE.amount_cents))


def half_the_money_back(books: Books) -> Books:
    line = find_transfer(books, NOT_SIGNED, TransferKind.REFUND)
    half = msgspec.structs.replace(line, cents=line.cents // 2)
    return with_line(without_line(books, line), half)


def goods_never_back(books: Books) -> Books:
    return without_movement(books, NO_ADDRESS, Step.PUT_BACK)


def goods_back_twice(books: Books) -> Books:
    again = next(record for record in books.movements if record.step is Step.PUT_BACK)
    return msgspec.structs.replace(books, movements=(*books.movements, again))


def parcel_never_recalled(books: Books) -> Books:
    return without_parcel(books, NOT_SIGNED, Step.RECALL)


def sent_though_sold_out(books: Books) -> Books:
    parcel = next(record for record in books.parcels if record.number == GIFT.number)
    return msgspec.structs.replace(
        books, parcels=(*books.parcels, msgspec.structs.replace(parcel, number=SOLD_OUT.number))
    )


def refunded_before_the_goods_were_back(books: Books) -> Books:
    line = find_transfer(books, NO_ADDRESS, TransferKind.REFUND)
    return with_line(without_line(books, line), msgspec.structs.replace(line, at_ns=1))


def refund_of_another_charge(books: Books) -> Books:
    line = find_transfer(books, NO_ADDRESS, TransferKind.REFUND)
    return with_line(without_line(books, line), msgspec.structs.replace(line, previous_id="receipt-other"))


def nothing_undone(books: Books) -> Books:
    """Remove every order whose saga was rolled back, so that the audit finds no evidence that compensation works."""
    kept = tuple(order for order in books.orders if order.number not in books.obstacles)
    numbers = {order.number for order in kept}
    belongs = {
        "orders": kept,
        "acknowledged": tuple(entry for entry in books.acknowledged if entry[1] in numbers),
        "ledger": tuple(line for line in books.ledger if line.order in numbers),
        "movements": tuple(record for record in books.movements if record.number in numbers),
        "parcels": tuple(record for record in books.parcels if record.number in numbers),
        "tasks_by_peer": {
            peer: tuple(task for task in tasks if task.number in numbers) for peer, tasks in books.tasks_by_peer.items()
        },
        "sagas": tuple(saga for saga in books.sagas if saga.number in numbers),
        "attempt_starts": tuple(record for record in books.attempt_starts if record.number in numbers),
    }
    left = msgspec.structs.replace(books, obstacles={}, **belongs)
    sales = {"charges": 0, "charged": 0, "refunds": 0, "refunded": 0}
    for line in left.ledger:
        if line.outcome is LedgerOutcome.MOVED:
            sales[f"{line.transfer}s"] += 1
            sales["charged" if line.transfer is TransferKind.CHARGE else "refunded"] += line.cents
    return msgspec.structs.replace(left, sales=sales)


def with_saga(books: Books, number: str, outcome: str) -> Books:
    sagas = tuple(
        SagaRecord(record.id, number, outcome) if record.number == number else record for record in books.sagas
    )
    return msgspec.structs.replace(books, sagas=sagas)


def saga_parked(books: Books) -> Books:
    return with_saga(books, SOLD_OUT.number, "")


def saga_undone_for_nothing(books: Books) -> Books:
    return with_saga(books, SALE.number, "compensated")


def sagas_forgotten(books: Books) -> Books:
    return msgspec.structs.replace(books, sagas=())


def compensation_failed(books: Books) -> Books:
    return with_tasks_on_all_peers(
        books,
        *[
            msgspec.structs.replace(task, state="failed")
            if (task.number, task.step) == (NO_ADDRESS.number, Step.VOID)
            else task
            for task in books.tasks
        ],
    )


def hopeless_step_succeeded(books: Books) -> Books:
    return with_tasks_on_all_peers(
        books,
        *[
            msgspec.structs.replace(task, state="succeeded")
            if (task.number, task.step) == (SOLD_OUT.number, Step.RESERVE)
            else task
            for task in books.tasks
        ],
    )


@pytest.mark.parametrize(
    ("plant", "seen_by"),
    [
        (
            never_refunded,
            {"payments made once", "sales are all-or-nothing", "sales totals match", "steps ran in order"},
        ),
        (refunded_twice_what_was_undone, {"payments made once", "sales are all-or-nothing", "sales totals match"}),
        (refunded_though_it_was_sent, {"payments made once", "sales are all-or-nothing", "sales totals match"}),
        (half_the_money_back, {"payments made once", "sales are all-or-nothing", "sales totals match"}),
        (goods_never_back, {"stock moved once", "sales are all-or-nothing", "steps ran in order"}),
        (goods_back_twice, {"stock moved once", "sales are all-or-nothing"}),
        (parcel_never_recalled, {"parcels sent once", "sales are all-or-nothing", "steps ran in order"}),
        (sent_though_sold_out, {"parcels sent once", "sales are all-or-nothing", "results match records"}),
        (refunded_before_the_goods_were_back, {"steps ran in order"}),
        (refund_of_another_charge, {"steps ran in order"}),
        (nothing_undone, {"sales are all-or-nothing"}),
        (saga_parked, {"sagas finished"}),
        (saga_undone_for_nothing, {"sagas finished"}),
        (sagas_forgotten, {"sagas finished"}),
        (compensation_failed, {"no task lost"}),
        (hopeless_step_succeeded, {"no task lost"}),
    ],
    ids=lambda value: value.__name__ if callable(value) else "",
)
def test_injected_error_fails_exactly_the_expected_checks(plant: Callable[[Books], Books], seen_by: set[str]) -> None:
    assert failed_checks(plant(balanced_books())) == seen_by
