"""A consistent set of demo records, into which tests inject one error at a time."""

from examples.orders.checks.books import Books, Interruption, Outage, ReportTask, SagaRecord, TaskRecord
from examples.orders.checks.effects import TRANSFERS
from examples.orders.demo.submission import SAGA
from examples.orders.expectations import Expectation, Obstacle, expectation_of, goods_moved
from examples.orders.gateway.faults import Fault
from examples.orders.gateway.ledger import LedgerLine, LedgerOutcome, TransferKind
from examples.orders.gateway.statement import Sales, add, single_transfer
from examples.orders.order import Kind, Order, Step, stock_change
from examples.orders.shop.attempts import AttemptEnd, AttemptStart
from examples.orders.shop.inventory import Movement
from examples.orders.shop.reports import Report
from examples.orders.shop.shipping import Parcel
from examples.orders.workflows import ROBOTS, is_saga

SALE = Order("1001", "2011-01-04T09:00", "12000", "France", 10, 2_500)
VIP_SALE = Order("1002", "2011-01-04T09:01", "12001", "France", 4, 9_900, vip=True)
GIFT = Order("1003", "2011-01-04T09:02", None, "Japan", 3, 0)
CANCELLATION = Order("C1004", "2011-01-04T09:03", "12000", "France", 2, 500, Kind.CANCELLATION)
WRITE_OFF = Order("1005", "2011-01-04T09:04", None, "Japan", 5, 0, Kind.WRITE_OFF)
SOLD_OUT = Order("1006", "2011-01-04T09:05", "12002", "Japan", 7, 7_000)
NO_ADDRESS = Order("1007", "2011-01-04T09:06", "12003", "France", 6, 6_000)
NOT_SIGNED = Order("1008", "2011-01-04T09:07", "12004", "France", 9, 900_000)
# Simultaneous sales that occupy all robots of one warehouse.
CROWD = tuple(Order(str(2001 + n), "2011-01-04T09:08", "12005", "Belgium", 1, 100) for n in range(ROBOTS))
ORDERS = (SALE, VIP_SALE, GIFT, CANCELLATION, WRITE_OFF, SOLD_OUT, NO_ADDRESS, NOT_SIGNED, *CROWD)
OBSTACLES = {
    SOLD_OUT.number: Obstacle.SOLD_OUT,
    NO_ADDRESS.number: Obstacle.NO_SUCH_ADDRESS,
    NOT_SIGNED.number: Obstacle.NOT_SIGNED,
}
OPENING = {"France": 100, "Japan": 100, "Belgium": 100}
STEP_MS, RUN_MS = 1_000, 100
VIP_WAIT_MS, OTHER_WAIT_MS = 10, 400
REPORT_EVERY_MS = 2_000
PID = 7
OUTAGE = Outage(500_000_000, 2_900_000_000, ("open", "half_open", "open", "half_open", "closed"))


def saga_id(number: str) -> str:
    return f"saga-{number}"


class _Writer:
    """Builds the records that each service would write for an order."""

    def __init__(self) -> None:
        self.ledger: list[LedgerLine] = []
        self.movements: list[Movement] = []
        self.parcels: list[Parcel] = []
        self.tasks: list[TaskRecord] = []
        self.attempt_starts: list[AttemptStart] = []
        self.ended: list[AttemptEnd] = []
        self._fence = 0

    def write(self, order: Order, expectation: Expectation) -> None:
        record_ids: dict[Step, str] = {}
        before, at_ms = "", 0
        for step in (*expectation.done, *filter(None, [expectation.fails]), *expectation.compensations):
            undoes = {Step.VOID: Step.PAY, Step.PUT_BACK: Step.RESERVE, Step.RECALL: Step.SHIP}.get(step)
            previous_id = before if undoes is None else record_ids[undoes]
            failed = step is expectation.fails
            ready_ms, at_ms, self._fence = at_ms, at_ms + STEP_MS, self._fence + 1
            before = record_ids[step] = "" if failed else self._record(order, expectation, step, previous_id, at_ms)
            self._task(order, step, "failed" if failed else "succeeded", ready_ms, at_ms, before)
        for step in expectation.skipped:
            self.tasks.append(TaskRecord(f"id-{order.number}-{step}", step, order.number, "failed", 0, 0, 0, 0, ""))

    def _record(self, order: Order, expectation: Expectation, step: Step, previous_id: str, at_ms: int) -> str:
        number, fence, at_ns = order.number, self._fence, at_ms * 1_000_000
        if step in TRANSFERS:
            record_id, cents = f"receipt-{fence}", order.amount_cents
            line = LedgerLine(
                at_ns, TRANSFERS[step], number, number, cents, previous_id, LedgerOutcome.MOVED, Fault.NONE, record_id
            )
            self.ledger.append(line)
        elif step in goods_moved(order, expectation):
            record_id, change = f"movement-{fence}", goods_moved(order, expectation)[step]
            self.movements.append(Movement(record_id, number, step, order.country, change, previous_id, fence, at_ns))
        else:
            record_id = f"parcel-{fence}"
            self.parcels.append(Parcel(record_id, number, step, order.country, previous_id, fence, at_ns))
        return record_id

    def _task(self, order: Order, step: Step, state: str, ready_ms: int, at_ms: int, record_id: str) -> None:
        number, fence, at_ns = order.number, self._fence, at_ms * 1_000_000
        wait_ms = VIP_WAIT_MS if order.vip else OTHER_WAIT_MS
        group = saga_id(number) if is_saga(order) else ""
        self.tasks.append(
            TaskRecord(f"id-{number}-{step}", step, number, state, 0, at_ms, 1, fence, record_id, group=group)
        )
        self.attempt_starts.append(AttemptStart(at_ns, ready_ms + wait_ms, "a", PID, step, number, 1, fence))
        error = "SoldOut" if state == "failed" else ""
        self.ended.append(AttemptEnd(at_ns + RUN_MS * 1_000_000, step, number, fence, error))


def _sales(ledger: list[LedgerLine]) -> Sales:
    return add(
        single_transfer(line.transfer.value, line.cents) for line in ledger if line.outcome is LedgerOutcome.MOVED
    )


def balanced_books() -> Books:
    """Return demo records that pass every audit check.

    The records include an order that was submitted twice and an outage of the payment gateway.
    """
    writer = _Writer()
    closing = dict(OPENING)
    for order in ORDERS:
        expectation = expectation_of(order, OBSTACLES.get(order.number, Obstacle.NONE))
        writer.write(order, expectation)
        closing[order.country] += stock_change(order) if expectation.fails is None else 0
    rejected = LedgerLine(
        OUTAGE.started_ns + 1, TransferKind.CHARGE, "2001", "2001", 100, "", LedgerOutcome.REFUSED, Fault.OUTAGE, ""
    )
    acknowledged = [(SAGA, order.number, saga_id(order.number)) for order in ORDERS if is_saga(order)]
    acknowledged += [(str(task.step), task.number, task.id) for task in writer.tasks if not task.group and task.attempt]
    acknowledged += [entry for entry in acknowledged if entry[1] == SALE.number]
    tasks = tuple(writer.tasks)
    return Books(
        orders=ORDERS,
        obstacles=OBSTACLES,
        acknowledged=tuple(acknowledged),
        ledger=(*writer.ledger, rejected),
        opening_stock=OPENING,
        closing_stock=closing,
        movements=tuple(writer.movements),
        parcels=tuple(writer.parcels),
        tasks_by_peer=dict.fromkeys(("a", "b", "c"), tasks),
        sagas=tuple(
            SagaRecord(saga_id(order.number), order.number, "compensated" if order.number in OBSTACLES else "done")
            for order in ORDERS
            if is_saga(order)
        ),
        attempt_starts=tuple(writer.attempt_starts),
        ended=tuple(writer.ended),
        interruptions=(Interruption(PID + 1, 10**12),),
        outages=(OUTAGE,),
        report_tasks=tuple(ReportTask(f"report-{n}", n * REPORT_EVERY_MS, "succeeded") for n in range(5, 9)),
        reports=tuple(Report(f"report-{n}", n, 1, n) for n in range(5, 9)),
        report_every_ms=REPORT_EVERY_MS,
        sales=_sales(writer.ledger),
    )
