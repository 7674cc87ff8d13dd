"""Money, goods and parcels, by the records of those who would have been wronged."""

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
    """By the gateway's own ledger: each order that owes moved its money once, the right sum the right way; what was
    paid and cannot be sent came back once; no other money moved.
    """
    owed = {
        (TRANSFERS[step], order.number): order.amount_cents
        for order in books.orders
        for step in books.expectations[order.number].effects
        if step in TRANSFERS
    }
    moved: dict[tuple[TransferKind, str], list[int]] = defaultdict(list)
    for line in books.ledger:
        if line.outcome is LedgerOutcome.MOVED:
            moved[line.motion, line.order].append(line.cents)
    wrong = [f"{number}: no {motion}" for motion, number in sorted(owed.keys() - moved.keys())]
    for (motion, number), sums in moved.items():
        due = owed.get((motion, number))
        if due is None:
            wrong.append(f"{number}: {motion} of {sums[0]} cents that nobody owed")
        elif len(sums) > 1:
            wrong.append(f"{number}: {len(sums)} times {motion}")
        elif sums[0] != due:
            wrong.append(f"{number}: {motion} of {sums[0]} cents, owed {due}")
    deeds = Counter(line.outcome for line in books.ledger)
    return check_result(
        "money moved once",
        wrong,
        f"{len(books.ledger):,} requests: {deeds[LedgerOutcome.MOVED]:,} moved money, "
        f"{deeds[LedgerOutcome.REPEATED]:,} repeats, {deeds[LedgerOutcome.REFUSED]:,} failed",
    )


def goods_moved_once(books: Books) -> CheckResult:
    """By the warehouse's own records: each order moved its goods once, and once back if it could not be sent."""
    expected = [
        (order.number, order.country, step, change)
        for order in books.orders
        for step, change in goods_moved(order, books.expectations[order.number]).items()
    ]
    moved = ((one.number, one.warehouse, one.step, one.change) for one in books.movements)
    return check_result(
        "goods moved once", _compare(expected, moved, "movement"), f"{len(books.movements):,} movements"
    )


def stock_adds_up(books: Books) -> CheckResult:
    """What lies on each shelf is what lay there, changed once by every order that was not undone."""
    due = Counter(books.opening_stock)
    for order in books.orders:
        if books.expectations[order.number].fails is None:
            due[order.country] += stock_change(order)
    wrong = [
        f"{warehouse}: {books.closing_stock.get(warehouse, 0):,} on the shelf, expected {due[warehouse]:,}"
        for warehouse in sorted(due.keys() | books.closing_stock.keys())
        if books.closing_stock.get(warehouse, 0) != due[warehouse]
    ]
    return check_result("shelves add up", wrong, f"{len(due):,} warehouses")


def parcels_sent_once(books: Books) -> CheckResult:
    """Each sale has one parcel out, signed for where that was asked, each cancellation one back, to and from the right
    country; a parcel that nobody signed for came back once.
    """
    expected = [
        (order.number, order.country, step)
        for order in books.orders
        for step in books.expectations[order.number].effects
        if step in CARRIER_STEPS
    ]
    wrong = _compare(expected, ((one.number, one.country, one.step) for one in books.parcels), "parcel")
    steps = Counter(one.step for one in books.parcels)
    return check_result(
        "parcels sent once",
        wrong,
        f"{steps[Step.SHIP]:,} out, {steps[Step.SIGN]:,} of them signed for, {steps[Step.RECALL]:,} recalled; "
        f"{steps[Step.COLLECT]:,} collected",
    )


def sales_are_atomic(books: Books) -> CheckResult:
    """By all records together: of each sale either everything stands (paid, off the shelf, at the customer's) or
    nothing does; and of each kind there are some.
    """
    balance: dict[str, Counter[str]] = defaultdict(Counter)
    for line in books.ledger:
        if line.outcome is LedgerOutcome.MOVED:
            balance[line.order]["cents"] += line.cents if line.motion is TransferKind.CHARGE else -line.cents
    for movement in books.movements:
        balance[movement.number]["units"] -= movement.change
    for parcel in books.parcels:
        balance[parcel.number]["parcels"] += {Step.SHIP: 1, Step.RECALL: -1}.get(parcel.step, 0)
    wrong, done, undone = [], 0, 0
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
            wrong.append(f"{order.number} stands half: {', '.join(f'{has[what]} {what}' for what in whole)}")
    if not done or not undone:
        wrong.append(f"{done:,} orders done and {undone:,} undone: nothing to tell them apart by")
    return check_result("never half", wrong, f"{done:,} sales done, {undone:,} undone")


def sagas_ended(books: Books) -> CheckResult:
    """Each saga that the cluster still remembers was done, or undone where it could not be; none waits for anybody."""
    wrong = [] if books.sagas else ["no saga to look at"]
    ends = Counter(saga.outcome for saga in books.sagas)
    for saga in books.sagas:
        course = books.expectations.get(saga.number)
        due = "done" if course is not None and course.fails is None else "undone"
        if saga.outcome != due:
            wrong.append(f"{saga.number}: its saga has ended {saga.outcome or 'not at all'}, expected {due}")
    return check_result("sagas ended", wrong, f"{ends['done']:,} done, {ends['undone']:,} undone")


def steps_in_order(books: Books) -> CheckResult:
    """The evidence of each step is later than that of the step before, and names it. What undoes a step comes after
    everything that was done, in reverse order, and names what it undoes.
    """
    evidence = evidence_of(books)
    wrong = []
    followed = 0
    for number, course in books.expectations.items():
        for before, after in pairwise(course.effects):
            first, then = evidence.get((before, number)), evidence.get((after, number))
            if first is None or then is None:
                wrong.append(f"{number}: no evidence of {before if first is None else after}")
                continue
            followed += 1
            named = evidence.get((UNDOES.get(after, before), number), first)
            if then.at_ns < first.at_ns:
                wrong.append(f"{number}: {after} came {(first.at_ns - then.at_ns) / 1e6:.1f} ms before {before}")
            elif then.because != named.record_id:
                wrong.append(
                    f"{number}: {after} was told {then.because!r}, but what it follows told {named.record_id!r}"
                )
    if followed == 0:
        wrong.append("no order with two steps to compare")
    return check_result("steps in order", wrong, f"{followed:,} pairs of steps")


def _compare(expected: Iterable[tuple[object, ...]], found: Iterable[tuple[object, ...]], what: str) -> list[str]:
    """Differences between what should be there once and what is there."""
    due, there = Counter(expected), Counter(found)
    wrong = [f"{key[0]}: no {what} {_describe(key)}" for key in due - there]
    wrong += [
        f"{key[0]}: {what} {_describe(key)} {'again' if key in due else 'that nobody ordered'}" for key in there - due
    ]
    return wrong


def _describe(key: tuple[object, ...]) -> str:
    return f"({', '.join(map(str, key[1:]))})"
