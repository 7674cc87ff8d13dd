"""Test that the demo's audit detects errors in throttling, circuit breaking, schedules and sales totals."""

from collections.abc import Callable

import msgspec
import pytest

from examples.orders.checks.books import Books, Interruption, ReportTask
from examples.orders.gateway.faults import Fault
from examples.orders.order import Step
from tests.examples.orders.mutations import failed_checks
from tests.examples.orders.records import (
    CROWD,
    OUTAGE,
    PID,
    SALE,
    balanced_books,
)


def one_robot_too_many(books: Books) -> Books:
    """Add an overlapping task attempt to the records, so that a warehouse exceeds its concurrency limit by one."""
    first = next(
        record for record in books.attempt_starts if (record.number, record.step) == (CROWD[0].number, Step.RESERVE)
    )
    again = msgspec.structs.replace(first, at_ns=first.at_ns + 1, attempt=0, fence=0)
    end = next(record for record in books.ended if record.fence == first.fence)
    ended = (*books.ended, msgspec.structs.replace(end, fence=0))
    return msgspec.structs.replace(books, attempt_starts=(again, *books.attempt_starts), ended=ended)


def robot_never_released(books: Books) -> Books:
    kept = tuple(record for record in books.ended if (record.number, record.step) != (SALE.number, Step.RESERVE))
    return msgspec.structs.replace(books, ended=kept)


def robots_idle(books: Books) -> Books:
    """Move one order's task attempts earlier in the records, so that no warehouse reaches its concurrency limit."""
    attempt_starts = tuple(
        msgspec.structs.replace(record, at_ns=record.at_ns - 900_000_000)
        if record.number == CROWD[0].number
        else record
        for record in books.attempt_starts
    )
    ended = tuple(
        msgspec.structs.replace(record, at_ns=record.at_ns - 900_000_000)
        if record.number == CROWD[0].number
        else record
        for record in books.ended
    )
    return msgspec.structs.replace(books, attempt_starts=attempt_starts, ended=ended)


def with_outage(books: Books, *seen: str) -> Books:
    return msgspec.structs.replace(books, outages=(msgspec.structs.replace(OUTAGE, seen=seen),))


def breaker_never_opened(books: Books) -> Books:
    return with_outage(books)


def breaker_never_tried(books: Books) -> Books:
    return with_outage(books, "open", "closed")


def breaker_stayed_open(books: Books) -> Books:
    return with_outage(books, "open", "half_open", "open")


def never_down(books: Books) -> Books:
    return msgspec.structs.replace(books, outages=())


def gateway_hammered(books: Books) -> Books:
    line = next(line for line in books.ledger if line.fault is Fault.OUTAGE)
    late = [msgspec.structs.replace(line, at_ns=OUTAGE.ends_ns - n) for n in range(10)]
    return msgspec.structs.replace(books, ledger=(*books.ledger, *late))


def no_requests_during_outage(books: Books) -> Books:
    kept = tuple(line for line in books.ledger if line.fault is not Fault.OUTAGE)
    return msgspec.structs.replace(books, ledger=kept)


def occurrence_missed(books: Books) -> Books:
    gone = books.report_tasks[1]
    return msgspec.structs.replace(
        books,
        report_tasks=tuple(task for task in books.report_tasks if task is not gone),
        reports=tuple(report for report in books.reports if report.task != gone.id),
    )


def occurrence_twice(books: Books) -> Books:
    again = msgspec.structs.replace(books.report_tasks[1], id="report-again")
    report = msgspec.structs.replace(books.reports[1], task="report-again")
    return msgspec.structs.replace(books, report_tasks=(*books.report_tasks, again), reports=(*books.reports, report))


def unscheduled_occurrence(books: Books) -> Books:
    return msgspec.structs.replace(
        books,
        report_tasks=(
            *books.report_tasks,
            ReportTask("report-x", books.report_tasks[0].occurrence_ms + 7, "succeeded"),
        ),
        reports=(*books.reports, msgspec.structs.replace(books.reports[0], task="report-x")),
    )


def report_not_filed(books: Books) -> Books:
    return msgspec.structs.replace(books, reports=books.reports[1:])


def report_filed_twice(books: Books) -> Books:
    return msgspec.structs.replace(books, reports=(*books.reports, books.reports[0]))


def report_of_unknown_task(books: Books) -> Books:
    return msgspec.structs.replace(
        books, reports=(*books.reports, msgspec.structs.replace(books.reports[0], task="report-x"))
    )


def report_failed(books: Books) -> Books:
    failed_one = msgspec.structs.replace(books.report_tasks[0], state="failed")
    return msgspec.structs.replace(books, report_tasks=(failed_one, *books.report_tasks[1:]))


def no_reports(books: Books) -> Books:
    return msgspec.structs.replace(books, report_tasks=(), reports=())


def sum_is_short(books: Books) -> Books:
    assert books.sales is not None
    return msgspec.structs.replace(books, sales={**books.sales, "charged": books.sales["charged"] - 1})


def no_sum(books: Books) -> Books:
    return msgspec.structs.replace(books, sales=None)


@pytest.mark.parametrize(
    ("plant", "seen_by"),
    [
        (one_robot_too_many, {"throttle respected"}),
        (robot_never_released, {"throttle respected"}),
        (robots_idle, {"throttle respected"}),
        (breaker_never_opened, {"circuit breaker recovered"}),
        (breaker_never_tried, {"circuit breaker recovered"}),
        (breaker_stayed_open, {"circuit breaker recovered"}),
        (never_down, {"circuit breaker recovered", "gateway protected"}),
        (gateway_hammered, {"gateway protected"}),
        (no_requests_during_outage, {"gateway protected"}),
        (occurrence_missed, {"scheduled reports ran once"}),
        (occurrence_twice, {"scheduled reports ran once"}),
        (unscheduled_occurrence, {"scheduled reports ran once"}),
        (report_not_filed, {"scheduled reports ran once"}),
        (report_filed_twice, {"scheduled reports ran once"}),
        (report_of_unknown_task, {"scheduled reports ran once"}),
        (report_failed, {"scheduled reports ran once"}),
        (no_reports, {"scheduled reports ran once"}),
        (sum_is_short, {"sales totals match"}),
        (no_sum, {"sales totals match"}),
    ],
    ids=lambda value: value.__name__ if callable(value) else "",
)
def test_injected_error_fails_exactly_the_expected_checks(plant: Callable[[Books], Books], seen_by: set[str]) -> None:
    assert failed_checks(plant(balanced_books())) == seen_by


def test_audit_does_not_count_attempt_on_frozen_peer_towards_concurrency_limit() -> None:
    books = robot_never_released(balanced_books())
    frozen = next(
        record for record in books.attempt_starts if (record.number, record.step) == (SALE.number, Step.RESERVE)
    )
    stopped = Interruption(PID, frozen.at_ns + 1)
    assert failed_checks(msgspec.structs.replace(books, interruptions=(stopped,))) == set()


@pytest.mark.parametrize("replaced", [True, False])
def test_concurrency_audit_ignores_attempt_on_frozen_peer_only_if_a_newer_attempt_replaced_it(replaced: bool) -> None:
    books = one_robot_too_many(balanced_books())
    fence = 0 if replaced else 1_000
    start = msgspec.structs.replace(books.attempt_starts[0], pid=PID + 1, fence=fence)
    end = msgspec.structs.replace(books.ended[-1], fence=fence)
    books = msgspec.structs.replace(
        books,
        attempt_starts=(start, *books.attempt_starts[1:]),
        ended=(*books.ended[:-1], end),
        interruptions=(Interruption(start.pid, start.at_ns - 1),),
    )
    assert ("throttle respected" not in failed_checks(books)) is replaced
