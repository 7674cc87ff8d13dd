"""Test that the demo's audit detects lost, duplicated and reordered work."""

from collections.abc import Callable

import msgspec
import pytest

from examples.orders.checks import check
from examples.orders.checks.books import Books
from examples.orders.gateway.ledger import LedgerLine, LedgerOutcome
from tests.examples.orders.mutations import charge_of, failed_checks, with_tasks_on_all_peers, with_tasks_on_one_peer
from tests.examples.orders.records import (
    CANCELLATION,
    GIFT,
    SALE,
    VIP_SALE,
    WRITE_OFF,
    balanced_books,
)


def test_consistent_records_pass_every_check() -> None:
    assert failed_checks(balanced_books()) == set()


def without_task(books: Books) -> Books:
    return with_tasks_on_all_peers(books, *books.tasks[1:])


def without_task_on_one_peer(books: Books) -> Books:
    return with_tasks_on_one_peer(books, *books.tasks[1:])


def other_fence_on_one_peer(books: Books) -> Books:
    return with_tasks_on_one_peer(books, msgspec.structs.replace(books.tasks[0], fence=99), *books.tasks[1:])


def one_peer_queried(books: Books) -> Books:
    return msgspec.structs.replace(books, tasks_by_peer={"a": books.tasks})


def no_peer_queried(books: Books) -> Books:
    return msgspec.structs.replace(books, tasks_by_peer={})


def failed_task(books: Books) -> Books:
    return with_tasks_on_all_peers(books, msgspec.structs.replace(books.tasks[0], state="failed"), *books.tasks[1:])


def unexpected_task(books: Books) -> Books:
    return with_tasks_on_all_peers(
        books, *books.tasks, msgspec.structs.replace(books.tasks[0], id="id-x", number="9999", record_id="x")
    )


def task_twice(books: Books) -> Books:
    return with_tasks_on_all_peers(books, *books.tasks, msgspec.structs.replace(books.tasks[0], id="id-x"))


def earlier_attempt_counted(books: Books) -> Books:
    first = books.attempt_starts[0]
    again = msgspec.structs.replace(first, attempt=2, fence=first.fence + 100)
    return msgspec.structs.replace(books, attempt_starts=(*books.attempt_starts, again))


def result_without_record(books: Books) -> Books:
    return with_tasks_on_all_peers(
        books, msgspec.structs.replace(books.tasks[0], record_id="receipt-other"), *books.tasks[1:]
    )


def acknowledged_id_lost(books: Books) -> Books:
    other = tuple(
        (step, number, "id-lost" if number == SALE.number else task) for step, number, task in books.acknowledged
    )
    return msgspec.structs.replace(books, acknowledged=other)


def repeat_made_a_second_task(books: Books) -> Books:
    step, number, _ = books.acknowledged[0]
    acknowledged = (*books.acknowledged, (step, number, "id-second"))
    second = msgspec.structs.replace(books.tasks[0], id="id-second")
    return with_tasks_on_all_peers(msgspec.structs.replace(books, acknowledged=acknowledged), *books.tasks, second)


def never_acknowledged(books: Books) -> Books:
    return msgspec.structs.replace(
        books, acknowledged=tuple(entry for entry in books.acknowledged if entry[1] != GIFT.number)
    )


def charged_twice(books: Books) -> Books:
    again = msgspec.structs.replace(charge_of(books, SALE.number), receipt="receipt-again")
    return msgspec.structs.replace(books, ledger=(*books.ledger, again))


def refunded_twice(books: Books) -> Books:
    again = msgspec.structs.replace(charge_of(books, CANCELLATION.number), receipt="receipt-again")
    return msgspec.structs.replace(books, ledger=(*books.ledger, again))


def never_charged(books: Books) -> Books:
    return msgspec.structs.replace(books, ledger=tuple(line for line in books.ledger if line.order != SALE.number))


def only_refused(books: Books) -> Books:
    def refuse(line: LedgerLine) -> LedgerLine:
        return msgspec.structs.replace(line, outcome=LedgerOutcome.REFUSED) if line.order == SALE.number else line

    return msgspec.structs.replace(books, ledger=tuple(refuse(line) for line in books.ledger))


def wrong_sum(books: Books) -> Books:
    def more(line: LedgerLine) -> LedgerLine:
        return msgspec.structs.replace(line, cents=line.cents + 1) if line.order == SALE.number else line

    return msgspec.structs.replace(books, ledger=tuple(more(line) for line in books.ledger))


def charged_for_a_gift(books: Books) -> Books:
    extra = msgspec.structs.replace(charge_of(books, SALE.number), order=GIFT.number, key=GIFT.number)
    return msgspec.structs.replace(books, ledger=(*books.ledger, extra))


def moved_twice(books: Books) -> Books:
    return msgspec.structs.replace(books, movements=(*books.movements, books.movements[0]))


def never_moved(books: Books) -> Books:
    kept = tuple(movement for movement in books.movements if movement.number != WRITE_OFF.number)
    return msgspec.structs.replace(books, movements=kept)


def shelf_short(books: Books) -> Books:
    return msgspec.structs.replace(
        books, closing_stock={**books.closing_stock, "France": books.closing_stock["France"] - 1}
    )


def sent_twice(books: Books) -> Books:
    return msgspec.structs.replace(books, parcels=(*books.parcels, books.parcels[0]))


def never_sent(books: Books) -> Books:
    return msgspec.structs.replace(
        books, parcels=tuple(parcel for parcel in books.parcels if parcel.number != GIFT.number)
    )


def shipped_before_reserved(books: Books) -> Books:
    parcels = tuple(
        msgspec.structs.replace(parcel, at_ns=1) if parcel.number == GIFT.number else parcel for parcel in books.parcels
    )
    return msgspec.structs.replace(books, parcels=parcels)


def shipped_on_another_reservation(books: Books) -> Books:
    parcels = tuple(
        msgspec.structs.replace(parcel, previous_id="movement-other") if parcel.number == GIFT.number else parcel
        for parcel in books.parcels
    )
    return msgspec.structs.replace(books, parcels=parcels)


def fence_decreased(books: Books) -> Books:
    first = books.attempt_starts[0]
    again = msgspec.structs.replace(first, attempt=2, fence=first.fence - 1)
    return msgspec.structs.replace(books, attempt_starts=(*books.attempt_starts, again))


def one_attempt_on_two_peers(books: Books) -> Books:
    return msgspec.structs.replace(
        books, attempt_starts=(*books.attempt_starts, msgspec.structs.replace(books.attempt_starts[0], peer="b"))
    )


def nothing_logged(books: Books) -> Books:
    return msgspec.structs.replace(books, attempt_starts=())


def vips_waited(books: Books) -> Books:
    attempt_starts = tuple(
        msgspec.structs.replace(record, wall_ms=record.wall_ms + 100) if record.number == VIP_SALE.number else record
        for record in books.attempt_starts
    )
    return msgspec.structs.replace(books, attempt_starts=attempt_starts)


def no_vips(books: Books) -> Books:
    orders = tuple(msgspec.structs.replace(order, vip=False) for order in books.orders)
    return msgspec.structs.replace(books, orders=orders)


@pytest.mark.parametrize(
    ("plant", "seen_by"),
    [
        (without_task, {"no task lost"}),
        (without_task_on_one_peer, {"no task lost", "peers agree"}),
        (other_fence_on_one_peer, {"peers agree"}),
        (one_peer_queried, {"peers agree"}),
        (no_peer_queried, {"no task lost", "peers agree", "results match records", "VIP orders prioritized"}),
        (earlier_attempt_counted, {"results match records"}),
        (result_without_record, {"results match records"}),
        (failed_task, {"no task lost"}),
        (unexpected_task, {"no task lost"}),
        (task_twice, {"no task lost"}),
        (acknowledged_id_lost, {"no task lost"}),
        (repeat_made_a_second_task, {"orders accepted once", "no task lost"}),
        (never_acknowledged, {"orders accepted once"}),
        (charged_twice, {"payments made once", "sales are all-or-nothing", "sales totals match"}),
        (refunded_twice, {"payments made once", "sales totals match"}),
        (never_charged, {"payments made once", "sales are all-or-nothing", "sales totals match", "steps ran in order"}),
        (only_refused, {"payments made once", "sales are all-or-nothing", "sales totals match", "steps ran in order"}),
        (wrong_sum, {"payments made once", "sales are all-or-nothing", "sales totals match"}),
        (charged_for_a_gift, {"payments made once", "sales are all-or-nothing", "sales totals match"}),
        (moved_twice, {"stock moved once", "sales are all-or-nothing"}),
        (never_moved, {"stock moved once"}),
        (shelf_short, {"stock levels match"}),
        (sent_twice, {"parcels sent once", "sales are all-or-nothing"}),
        (never_sent, {"parcels sent once", "sales are all-or-nothing", "steps ran in order"}),
        (shipped_before_reserved, {"steps ran in order"}),
        (shipped_on_another_reservation, {"steps ran in order"}),
        (fence_decreased, {"fencing tokens increase", "results match records"}),
        (one_attempt_on_two_peers, {"fencing tokens increase"}),
        (nothing_logged, {"fencing tokens increase", "throttle respected", "VIP orders prioritized"}),
        (vips_waited, {"VIP orders prioritized"}),
        (no_vips, {"VIP orders prioritized"}),
    ],
    ids=lambda value: value.__name__ if callable(value) else "",
)
def test_injected_error_fails_exactly_the_expected_checks(plant: Callable[[Books], Books], seen_by: set[str]) -> None:
    assert failed_checks(plant(balanced_books())) == seen_by


def test_failed_audit_check_reports_which_order_is_affected() -> None:
    finding = next(record for record in check(charged_twice(balanced_books())) if record.name == "payments made once")
    assert finding.detail == f"{SALE.number}: charge made 2 times"


def test_audit_measures_queue_wait_time_only_up_to_the_first_attempt() -> None:
    books = balanced_books()
    again = tuple(
        msgspec.structs.replace(record, attempt=2, fence=record.fence + 100, wall_ms=record.wall_ms + 60_000)
        for record in books.attempt_starts
        if record.number == VIP_SALE.number
    )
    counted = tuple(
        msgspec.structs.replace(task, attempt=2, fence=task.fence + 100) if task.number == VIP_SALE.number else task
        for task in books.tasks
    )
    ended = tuple(
        msgspec.structs.replace(record, fence=record.fence + 100, at_ns=record.at_ns)
        for record in books.ended
        if record.number == VIP_SALE.number
    )
    twice = msgspec.structs.replace(books, attempt_starts=(*again, *books.attempt_starts), ended=(*ended, *books.ended))
    assert failed_checks(with_tasks_on_all_peers(twice, *counted)) == set()
