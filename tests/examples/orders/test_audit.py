"""Check that the audit accepts the books of a flawless run, and that each of its checks detects an error."""

from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

import msgspec
import pytest

from examples.orders.__main__ import print_verdict
from examples.orders.audit import CHECKS, HANDLERS, Books, Incident, audit, observe, plan
from examples.orders.partners import SIGNATURE, Partners, Record, total_payments
from examples.orders.services import Request
from examples.orders.shop import ROBOTS, SIGNATURE_CENTS, Order
from quorate import State
from quorate.api.tasks import ErrorInfo
from quorate.types import TaskInfo

ORDERS = [
    *(Order(f"s{n}", "sell", "France", 2, 100) for n in range(ROBOTS)),
    Order("vip", "sell", "Spain", 2, 100, priority=50),
    Order("free", "sell", "Spain", 2, 0),
    Order("sold-out", "sell", "Spain", 2, 100),
    Order("unsigned", "sell", "Spain", 2, SIGNATURE_CENTS),
    Order("return", "take_back", "Spain", 2, 100),
    Order("loss", "write_off", "Spain", 2, 0),
]
OBSTACLES = {"sold-out": "warehouse.reserve", "unsigned": SIGNATURE}


def at(seconds: float) -> datetime:
    return datetime.fromtimestamp(seconds, UTC)


def process(partners: Partners, order: Order) -> list[TaskInfo]:
    """Perform an order's steps, each in two attempts. The first attempt of a charge is on peer a, which fails."""
    obstacle, args = partners.obstacles[order.number], {"order": {"number": order.number}}
    tasks, after = [], ""
    for action, outcome in plan(order, obstacle):
        task = f"{order.number}/{action}" if action in HANDLERS else order.number
        amount = order.cents if action.startswith("bank.") else order.quantity
        for attempt, peer in enumerate("ab" if action == "bank.charge" else "bb", 1):
            request = Request(action, order.number, amount, order.country, after, attempt, task, attempt, peer)
            record, _ = partners.handle(request, 100.0 + attempt)
            record.ended_s = record.started_s + 0.5
        after = partners.records[-1].id
        if action in HANDLERS:
            info = TaskInfo(
                task, State.FAILED if outcome == "refused" else State.SUCCEEDED, None, HANDLERS[action], args
            )
            submitted_at = at(101 if order.priority else 90)
            tasks.append(msgspec.structs.replace(info, attempt=2, fence=2, result=after, submitted_at=submitted_at))
    message = "the customer refused the parcel" if obstacle == SIGNATURE else f"{obstacle} was refused"
    ending: dict[str, Any] = {"error": ErrorInfo(message=message)} if obstacle else {"result": after}
    state = State.FAILED if obstacle else State.SUCCEEDED
    return [*tasks, TaskInfo(order.number, state, None, f"orders.{order.kind}", args, key=order.number, **ending)]


@pytest.fixture
def books() -> Books:
    partners = Partners(ORDERS, 0)
    partners.obstacles = {order.number: OBSTACLES.get(order.number, "") for order in ORDERS}
    partners.outage = (10.0, 14.0)
    partners.handle(Request("bank.charge", "s0", 100, "France", "", 0, "s0/bank.charge", 0, "b"), 10.5)
    tasks = [task for order in ORDERS for task in process(partners, order)]
    for second in (2, 4, 6):
        tasks.append(TaskInfo(f"r{second}", State.SUCCEEDED, None, "orders.report", {}, occurrence=at(second)))
        partners.handle(Request("office.report", f"r{second}", 0, "", "", 1, f"r{second}", 1, "a"), 200.0)
    running = [record for record in partners.records if record.request.action == "bank.charge"]
    return Books(
        partners,
        acknowledged=[(order.number, order.number) for order in (*ORDERS, ORDERS[0])],
        tasks_by_peer={"a": tasks, "b": tasks},
        incidents=[Incident(kind, "a", 101.2, running, 150.0) for kind in ("killed", "frozen")],
        breaker_states=["opened", "half_open", "opened", "half_open", "closed"],
        failover_s=1.0,
        totals=total_payments([record.request for record in partners.records if record.outcome == "applied"]),
        logs={"a": "2030-01-01T00:00:00Z [error] Attempt 1 of orders.charge failed\nTraceback\nOSError: down\n"},
    )


def find(books: Books, action: str, order: str = "s0", attempt: int = 1) -> Record:
    requests = {
        (each.request.action, each.request.order, each.request.attempt): each for each in books.partners.records
    }
    return requests[action, order, attempt]


def edit_request(record: Record, **changes: Any) -> None:
    record.request = msgspec.structs.replace(record.request, **changes)


def edit_task(books: Books, task: str, peers: str = "ab", **changes: Any) -> None:
    for peer in peers:
        tasks = books.tasks_by_peer[peer]
        books.tasks_by_peer[peer] = [msgspec.structs.replace(t, **changes) if t.id == task else t for t in tasks]


def move_to_end(books: Books, record: Record) -> None:
    books.partners.records.remove(record)
    books.partners.records.append(record)


def add_ninth_robot(books: Books) -> None:
    edit_request(find(books, "warehouse.reserve", "vip", 2), country="France")


def leave_robots_idle(books: Books) -> None:
    for record in books.partners.records:
        record.ended_s = record.started_s


ERRORS: list[tuple[str, Callable[[Books], object]]] = [
    ("payments made once", lambda b: setattr(find(b, "bank.charge", attempt=2), "outcome", "applied")),
    ("payments made once", lambda b: edit_request(find(b, "bank.refund", "return"), amount=99)),
    ("payments made once", lambda b: setattr(find(b, "bank.void", "sold-out"), "outcome", "error")),
    ("stock moved once", lambda b: setattr(find(b, "warehouse.put_back", "sold-out"), "outcome", "applied")),
    ("stock moved once", lambda b: edit_request(find(b, "warehouse.reserve"), country="Spain")),
    ("parcels sent once", lambda b: setattr(find(b, "carrier.ship", attempt=2), "outcome", "applied")),
    ("stock levels match", lambda b: b.partners.stock.update(France=1)),
    ("sales are all or nothing", lambda b: setattr(find(b, "carrier.recall", "unsigned"), "outcome", "error")),
    ("steps ran in order", lambda b: move_to_end(b, find(b, "carrier.recall", "unsigned"))),
    ("steps ran in order", lambda b: edit_request(find(b, "carrier.ship"), after="another")),
    ("orders accepted once", lambda b: b.acknowledged.append(("s0", "s1"))),
    ("orders accepted once", lambda b: b.acknowledged.remove(("s1", "s1"))),
    ("no task lost", lambda b: edit_task(b, "s0/bank.charge", state="running")),
    ("no task lost", lambda b: edit_task(b, "unsigned", state="succeeded")),
    ("peers agree", lambda b: edit_task(b, "s0", "b", fence=9)),
    ("peers agree", lambda b: b.tasks_by_peer.update(b=b.tasks_by_peer["a"][1:])),
    ("workflows ended as expected", lambda b: edit_task(b, "s0", result="another")),
    ("workflows ended as expected", lambda b: edit_task(b, "sold-out", error=ErrorInfo(message="a bug"))),
    ("fencing tokens increase", lambda b: edit_request(find(b, "carrier.ship"), fence=3)),
    ("fencing tokens increase", lambda b: edit_request(find(b, "bank.charge"), fence=2)),
    ("results match records", lambda b: edit_task(b, "s0/bank.charge", attempt=1, fence=1)),
    ("results match records", lambda b: edit_task(b, "s0/bank.charge", result="another")),
    ("throttle respected", add_ninth_robot),
    ("circuit breaker recovered", lambda b: b.breaker_states.pop(-2)),
    ("scheduled reports ran once", lambda b: edit_task(b, "r4", occurrence=at(2))),
    ("scheduled reports ran once", lambda b: b.partners.records.pop()),
    ("sales totals match", lambda b: b.totals.pop("bank.void")),
    ("faults interrupted work", lambda b: b.incidents.pop()),
]
UNCONFIRMED: list[tuple[str, Callable[[Books], object]]] = [
    ("throttle respected", leave_robots_idle),
    ("circuit breaker recovered", lambda b: b.breaker_states.pop()),
    ("circuit breaker recovered", lambda b: b.breaker_states.clear()),
    ("faults interrupted work", lambda b: b.incidents[0].running.clear()),
    ("peers rejoined", lambda b: setattr(b.incidents[0], "ready_s", 201.0)),
    ("no errors logged", lambda b: b.logs.update(b="2030-01-01T00:00:00Z [error    ] The disk failed\n")),
    ("no errors logged", lambda b: b.logs.update(b="")),
]


def test_flawless_books_pass(books: Books) -> None:
    assert audit(books) == ({}, {})


@pytest.mark.parametrize(("name", "inject"), ERRORS, ids=[name for name, _ in ERRORS])
def test_injected_error_fails_its_check(books: Books, name: str, inject: Callable[[Books], object]) -> None:
    inject(books)
    failures, _ = audit(books)
    assert name in failures
    assert print_verdict(books, 1.0) == 1


@pytest.mark.parametrize(("name", "inject"), UNCONFIRMED, ids=[name for name, _ in UNCONFIRMED])
def test_unconfirmed_check_neither_fails_nor_counts_as_passed(
    books: Books, capsys: pytest.CaptureFixture[str], name: str, inject: Callable[[Books], object]
) -> None:
    inject(books)
    assert print_verdict(books, 1.0) == 0
    output = capsys.readouterr().out
    assert f"could not confirm these checks:\n  {name}: " in output
    assert f"{len(CHECKS) - 1} of {len(CHECKS)} checks passed" in output


def test_slow_run_passes_and_reports_its_timings(books: Books) -> None:
    books.failover_s = 45.0
    edit_task(books, "vip/warehouse.reserve", submitted_at=at(71))
    assert audit(books) == ({}, {})
    assert list(observe(books)) == [
        "Requests that reached the bank during its outage: 1",
        "Time until the first write after the kill: 45.0 s",
        "Median wait for a robot: 30.00 s for VIP orders and 11.00 s for others",
    ]


def test_attempt_that_lost_its_session_without_a_fault_holds_no_robot(books: Books) -> None:
    find(books, "warehouse.reserve").ended_s = 200.0
    assert audit(books) == ({}, {})


def test_every_check_has_an_injected_error() -> None:
    assert {name for name, _ in ERRORS + UNCONFIRMED} == {check.__name__.replace("_", " ") for check in CHECKS}


def test_failed_sale_is_undone_in_reverse_order() -> None:
    assert plan(ORDERS[0], "carrier.ship") == [
        ("bank.charge", "applied"),
        ("warehouse.reserve", "applied"),
        ("carrier.ship", "refused"),
        ("carrier.recall", "nothing to undo"),
        ("warehouse.put_back", "applied"),
        ("bank.void", "applied"),
    ]
