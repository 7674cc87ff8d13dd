"""Sample records of a correct run of the order-processing workload. Tests corrupt them to make the checks fail."""

from msgspec import structs

from quorate.netsim.live.evidence import Evidence, ObservedTask
from tests.netsim.live.sample_evidence import PEERS, recorded_request, status_sample
from tests.netsim.orders.evidence import (
    ObservedConflict,
    ObservedConflictSide,
    ObservedOutboxEntry,
    ObservedPartitionState,
    ObservedReconciliation,
    OrderEvidence,
)
from tests.netsim.orders.ledger import LedgerLine, LedgerRun, OrderLedger
from tests.netsim.orders.order import ShopOrder
from tests.netsim.orders.workload import OrderReceipt

PLAIN = ShopOrder("o1", 100, "waits", 0.1)
DUPLICATED = ShopOrder("o2", 250, "compensated", 0.1)
"""An order that is submitted twice: to the partitioned peer `c`, and through the web shop."""
ISLAND_ONLY = ShopOrder("o3", 470, "runs", 0.1)
"""An order that is submitted only to the peer that is cut off from the majority."""
REUSED_KEY = ShopOrder("o1", 101, "compensated", 0.1)
"""An order that is submitted to the partitioned peer with the idempotency key of another order."""


def result(run: str) -> dict[str, str]:
    return {"run": run, "line": run}


def task(order: ShopOrder, run: str) -> ObservedTask:
    return ObservedTask(f"t-{order.key}", order.key, "orders.pack", "succeeded", 1, 1, result(run))


def valid_evidence() -> OrderEvidence:
    tasks = {
        f"t-{order.key}": task(order, run) for order, run in ((PLAIN, "a-1"), (DUPLICATED, "a-2"), (ISLAND_ONLY, "c-3"))
    }
    evidence = Evidence(
        requests=[
            recorded_request(0, "submit", "o1", 10, task="t-o1"),
            recorded_request(1, "submit", "o2", 20, task="t-o2"),
            recorded_request(2, "put", "o2", 20, status=202),
            recorded_request(3, "put", "o3", 30, status=202),
            recorded_request(4, "put", "o1", 30, status=202),
            recorded_request(5, "submit", "o1", 50, "refused", status=422),
        ],
        tasks=dict.fromkeys(PEERS, tasks),
        samples=[status_sample(peer, 1.0, "leader" if peer == "a" else "follower") for peer in PEERS],
        final=[status_sample(peer, 3.0, index=12, state="h12") for peer in PEERS],
    )
    entries = {
        1: ObservedOutboxEntry(1, "delivered", ["t-o2"]),
        2: ObservedOutboxEntry(2, "delivered", ["t-o3"]),
        3: ObservedOutboxEntry(3, "refused", [], "key_reused: the key was used for task t-o1 with other contents"),
    }
    conflicts = [
        ObservedConflict(
            "8", "t-o2", "ended", "settled", ObservedConflictSide("succeeded", "c", result("c-1")), "7", "compensated"
        ),
        ObservedConflict(
            "9",
            "t-o1",
            "key_reused",
            "settled",
            ObservedConflictSide("succeeded", "c", result("c-2")),
            "7",
            "compensated",
        ),
    ]
    return OrderEvidence(
        evidence=evidence,
        tried=frozenset((PLAIN, DUPLICATED, ISLAND_ONLY, REUSED_KEY)),
        receipts=[
            OrderReceipt(PLAIN, "a", "t-o1", 0),
            OrderReceipt(DUPLICATED, "b", "t-o2", 0),
            OrderReceipt(DUPLICATED, "c", "", 1),
            OrderReceipt(ISLAND_ONLY, "c", "", 2),
            OrderReceipt(REUSED_KEY, "c", "", 3),
        ],
        partition_state=ObservedPartitionState(
            outboxes={"a": {}, "b": {}, "c": entries},
            pending_uploads=dict.fromkeys(PEERS, 0),
            reconciliations=[ObservedReconciliation("7", "c", "settled", 3, 2, {"total": 1.5})],
            conflicts=conflicts,
        ),
        ledger=OrderLedger(
            lines=[
                LedgerLine("t-o1", "a-1", "o1", 100, undone=False),
                LedgerLine("t-o2", "a-2", "o2", 250, undone=False),
                LedgerLine("c-1", "c-1", "o2", 250, undone=True),
                LedgerLine("c-2", "c-2", "o1", 101, undone=True),
                LedgerLine("o3", "c-3", "o3", 470, undone=False),
            ],
            runs=[
                LedgerRun("a-1", "o1", "a", 1),
                LedgerRun("a-2", "o2", "a", 2),
                *(LedgerRun(f"c-{n}", key, "c", None) for n, key in enumerate(("o2", "o1", "o3"), 1)),
            ],
        ),
    )


def with_line(observed: OrderEvidence, name: str, **changed: object) -> OrderEvidence:
    """Return the sample records with some fields changed in one line of the shop's ledger."""
    lines = [structs.replace(line, **changed) if line.name == name else line for line in observed.ledger.lines]
    return structs.replace(observed, ledger=structs.replace(observed.ledger, lines=lines))


def with_partition_state(observed: OrderEvidence, **changed: object) -> OrderEvidence:
    return structs.replace(observed, partition_state=structs.replace(observed.partition_state, **changed))


def with_outbox_entry(observed: OrderEvidence, number: int, entry: ObservedOutboxEntry | None) -> OrderEvidence:
    """Replace an outbox entry of peer `c`, or remove it if `entry` is None."""
    entries = {**observed.partition_state.outboxes["c"]}
    del entries[number]
    if entry is not None:
        entries[number] = entry
    return with_partition_state(observed, outboxes={**observed.partition_state.outboxes, "c": entries})


def with_task(observed: OrderEvidence, name: str, state: str | None) -> OrderEvidence:
    """Set a task's state on all peers, or remove the task if `state` is None."""
    tasks = dict(observed.evidence.tasks["a"])
    gone = tasks.pop(name)
    if state is not None:
        tasks[name] = structs.replace(gone, state=state)
    return structs.replace(observed, evidence=structs.replace(observed.evidence, tasks=dict.fromkeys(PEERS, tasks)))
