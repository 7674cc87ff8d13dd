"""Check payments, stock movements and parcels against the records of the external services."""

from collections import Counter, defaultdict
from collections.abc import Iterable
from itertools import pairwise

from examples.orders.checks.books import Books, CheckResult, check_result
from examples.orders.checks.evidence import UNDOES, evidence_of
from examples.orders.expectations import goods_moved
from examples.orders.gateway.ledger import LedgerOutcome, TransferKind
from examples.orders.order import Kind, Step, stock_change

TRANSFERS = {Step.PAY: TransferKind.CHARGE, Step.VOID: TransferKind.REFUND, Step.REFUND: TransferKind.REFUND}
CARRIER_STEPS = frozenset({Step.SHIP, Step.SIGN, Step.COLLECT, Step.RECALL})


def money_moved_once(books: Books) -> CheckResult:
    """Check that the ledger contains each expected charge and refund exactly once, and no others."""
    owed = {
        (TRANSFERS[step], order.number): order.amount_cents
        for order in books.orders
        for step in books.expectations[order.number].effects
        if step in TRANSFERS
    }
    moved: dict[tuple[TransferKind, str], list[int]] = defaultdict(list)
    for line in books.ledger:
        if line.outcome is LedgerOutcome.MOVED:
            moved[line.transfer, line.order].append(line.cents)
    problems = [f"{number}: no {transfer}" for transfer, number in sorted(owed.keys() - moved.keys())]
    for (transfer, number), sums in moved.items():
        due = owed.get((transfer, number))
        if due is None:
            problems.append(f"{number}: unexpected {transfer} of {sums[0]} cents")
        elif len(sums) > 1:
            problems.append(f"{number}: {transfer} made {len(sums)} times")
        elif sums[0] != due:
            problems.append(f"{number}: {transfer} of {sums[0]} cents, owed {due}")
    outcomes = Counter(line.outcome for line in books.ledger)
    return check_result(
        "payments made once",
        problems,
        (
            f"{len(books.ledger):,} gateway requests: {outcomes[LedgerOutcome.MOVED]:,} applied, "
            f"{outcomes[LedgerOutcome.REPEATED]:,} deduplicated, {outcomes[LedgerOutcome.REFUSED]:,} failed "
            "and retried"
        ),
    )


def goods_moved_once(books: Books) -> CheckResult:
    """Check that no order moved stock twice, and that each undone order returned its goods exactly once."""
    expected = [
        (order.number, order.country, step, change)
        for order in books.orders
        for step, change in goods_moved(order, books.expectations[order.number]).items()
    ]
    moved = ((record.number, record.warehouse, record.step, record.change) for record in books.movements)
    return check_result(
        "stock moved once", _compare(expected, moved, "movement"), f"{len(books.movements):,} movements"
    )


def stock_adds_up(books: Books) -> CheckResult:
    """Check that the closing stock equals the opening stock plus the changes of all completed orders."""
    due = Counter(books.opening_stock)
    for order in books.orders:
        if books.expectations[order.number].fails is None:
            due[order.country] += stock_change(order)
    problems = [
        f"{warehouse}: {books.closing_stock.get(warehouse, 0):,} on the shelf, expected {due[warehouse]:,}"
        for warehouse in sorted(due.keys() | books.closing_stock.keys())
        if books.closing_stock.get(warehouse, 0) != due[warehouse]
    ]
    return check_result("stock levels match", problems, f"{len(due):,} warehouses")


def parcels_sent_once(books: Books) -> CheckResult:
    """Check that each shipment, signature, recall and collection happened once, for the right country."""
    expected = [
        (order.number, order.country, step)
        for order in books.orders
        for step in books.expectations[order.number].effects
        if step in CARRIER_STEPS
    ]
    problems = _compare(expected, ((record.number, record.country, record.step) for record in books.parcels), "parcel")
    steps = Counter(record.step for record in books.parcels)
    return check_result(
        "parcels sent once",
        problems,
        (
            f"{steps[Step.SHIP]:,} shipped, {steps[Step.SIGN]:,} signed for, {steps[Step.RECALL]:,} recalled, "
            f"{steps[Step.COLLECT]:,} returned"
        ),
    )


def sales_are_atomic(books: Books) -> CheckResult:
    """Check that no sale was left half done: each was either completed or undone entirely.

    The run must contain at least one completed sale and one undone sale.
    """
    balance: dict[str, Counter[str]] = defaultdict(Counter)
    for line in books.ledger:
        if line.outcome is LedgerOutcome.MOVED:
            balance[line.order]["cents"] += line.cents if line.transfer is TransferKind.CHARGE else -line.cents
    for movement in books.movements:
        balance[movement.number]["units"] -= movement.change
    for parcel in books.parcels:
        balance[parcel.number]["parcels"] += {Step.SHIP: 1, Step.RECALL: -1}.get(parcel.step, 0)
    problems, done, undone = [], 0, 0
    for order in books.orders:
        if order.kind is not Kind.SALE:
            continue
        has = balance[order.number]
        whole = Counter({"cents": order.amount_cents, "units": order.quantity, "parcels": 1})
        if +has == +whole:
            done += 1
        elif not any(has.values()):
            undone += 1
        else:
            problems.append(
                f"{order.number} is partially complete: {', '.join(f'{has[kind]} {kind}' for kind in whole)}"
            )
    if not done or not undone:
        problems.append(f"expected both outcomes, got {done:,} completed and {undone:,} compensated sales")
    return check_result("sales are all-or-nothing", problems, f"{done:,} completed, {undone:,} fully undone")


def sagas_ended(books: Books) -> CheckResult:
    """Check that every saga that the cluster still stores was completed or compensated, as expected for its order."""
    problems = [] if books.sagas else ["no sagas were found"]
    ends = Counter(saga.outcome for saga in books.sagas)
    for saga in books.sagas:
        expectation = books.expectations.get(saga.number)
        due = "done" if expectation is not None and expectation.fails is None else "compensated"
        if saga.outcome != due:
            problems.append(f"{saga.number}: the saga is {saga.outcome or 'unfinished'}, expected {due}")
    return check_result("sagas finished", problems, f"{ends['done']:,} completed, {ends['compensated']:,} compensated")


def steps_in_order(books: Books) -> CheckResult:
    """Check that each step of an order ran after the previous step and received that step's result.

    Compensations must run in reverse order and receive the result of the step that they undo.
    """
    evidence = evidence_of(books)
    problems = []
    followed = 0
    for number, expectation in books.expectations.items():
        for before, after in pairwise(expectation.effects):
            first, then = evidence.get((before, number)), evidence.get((after, number))
            if first is None or then is None:
                problems.append(f"{number}: no evidence of {before if first is None else after}")
                continue
            followed += 1
            named = evidence.get((UNDOES.get(after, before), number), first)
            if then.at_ns < first.at_ns:
                problems.append(f"{number}: {after} came {(first.at_ns - then.at_ns) / 1e6:.1f} ms before {before}")
            elif then.previous_id != named.record_id:
                problems.append(f"{number}: {after} received {then.previous_id!r}, expected {named.record_id!r}")
    if followed == 0:
        problems.append("no order with two steps to compare")
    return check_result("steps ran in order", problems, f"{followed:,} pairs of steps")


def _compare(expected: Iterable[tuple[object, ...]], found: Iterable[tuple[object, ...]], kind: str) -> list[str]:
    """Describe the records that are missing, duplicated or unexpected."""
    due, actual = Counter(expected), Counter(found)
    problems = [f"{key[0]}: no {kind} {_describe(key)}" for key in due - actual]
    problems += [
        f"{key[0]}: {'duplicate' if key in due else 'unexpected'} {kind} {_describe(key)}" for key in actual - due
    ]
    return problems


def _describe(key: tuple[object, ...]) -> str:
    return f"({', '.join(map(str, key[1:]))})"
