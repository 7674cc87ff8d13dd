"""Check that every order was processed as guaranteed and that the ledger balances.

These black-box checks compare the clients' receipts with the cluster's tasks, and the tasks with the ledger. Each
yields one finding per item it examines.
"""

from collections.abc import Callable, Sequence

from quorate.netsim.live.checks import guarantees
from quorate.netsim.live.checks.guarantees import Findings, LiveCheckResult, run_check
from quorate.netsim.live.orders.index import OrderIndex, line_of, run_of
from quorate.netsim.live.orders.workload import ACCEPTED, ACCEPTED_LOCALLY, KEY_REUSED

EXPECTED_STATUSES = (ACCEPTED, ACCEPTED_LOCALLY, 429, 503, 504, 0)


def outbox_entries_become_tasks(orders: OrderIndex) -> Findings:
    """Check that each order accepted with 202 became a task, unless it reused another order's key."""
    for receipt, entry in orders.outbox_entries:
        key, where = receipt.order.key, f"order {receipt.order.key}, letter {receipt.letter} of {receipt.peer},"
        if entry is None:
            yield f"{where} is in no outbox"
        elif entry.state == "refused" and len(orders.attempted[key]) > 1:
            yield None if entry.why.startswith("key_reused") else f"{where} was refused: {entry.why}"
        elif entry.state != "taken":
            yield f"{where} is {entry.state} after all has healed: {entry.why}"
        else:
            task = orders.tasks.get(key)
            is_there = task is not None and entry.became == [task.id]
            yield None if is_there else f"{where} became {entry.became}, and the cluster has {task}"


def one_order_per_key(orders: OrderIndex) -> Findings:
    """Check that two different orders were never accepted under the same key."""
    for key, accepted in orders.accepted.items():
        yield f"two orders were accepted as {key}: {accepted}" if len(accepted) > 1 else None


def every_order_succeeds(orders: OrderIndex) -> Findings:
    """Check that every order task succeeded. The handlers have no permanent failures."""
    for key, task in orders.tasks.items():
        yield None if task.state == "succeeded" else f"order {key} is {task.state}: {task.error}"


def each_order_is_charged_once(orders: OrderIndex) -> Findings:
    """Check that each order has exactly one ledger line that was not compensated."""
    for key in orders.tasks:
        found = orders.active_lines.get(key, [])
        yield None if len(found) == 1 else f"order {key} stands {len(found)} times in the book: {found}"
    for key in orders.active_lines.keys() - orders.tasks.keys():
        yield f"the book has {orders.active_lines[key]}, and the cluster no order {key}"


def ledger_matches_committed_results(orders: OrderIndex) -> Findings:
    """Check that each order's ledger line is the one named in its committed result."""
    for key, task in orders.tasks.items():
        for line in orders.active_lines.get(key, [])[:1]:
            message = f"order {key} has the result {task.result}, and its line in the book is that of run {line.run}"
            yield None if line.run == line_of(task) else message


def ledger_matches_order_amounts(orders: OrderIndex) -> Findings:
    """Check that the amount charged for each order equals the amount ordered."""
    for key, owed in orders.owed.items():
        charged = sum(line.cents for line in orders.active_lines.get(key, ()))
        yield None if charged in owed else f"order {key} is one of {sorted(owed)} cents, and the book has {charged}"


def offline_runs_are_reported(orders: OrderIndex) -> Findings:
    """Check that each run without a fencing token is either its order's result or part of a conflict."""
    reported = {run_of(task) for task in orders.tasks.values()}
    for conflict in orders.observed.told.conflicts:
        reported |= {conflict.island.run, "" if conflict.cluster is None else conflict.cluster.run}
    for run in orders.observed.book.runs:
        if run.fence is None:
            message = f"run {run.run} of order {run.order_key} on an island is neither its result nor in any conflict"
            yield None if run.run in reported else message


def compensations_have_conflicts(orders: OrderIndex) -> Findings:
    """Check that each compensated ledger line belongs to a conflict with that outcome."""
    undone = {item.island.run for item in orders.observed.told.conflicts if item.outcome == "undone"}
    for line in orders.observed.book.lines:
        if line.undone:
            yield None if line.run in undone else f"{line} was undone, and no conflict says so"


def partitions_are_reconciled(orders: OrderIndex) -> Findings:
    """Check that all reconciliations and conflicts are settled and that their counts match."""
    observed = orders.observed
    for peer, pending_uploads in observed.told.untold.items():
        yield f"{peer} has done {pending_uploads} things that the cluster has not heard" if pending_uploads else None
    for reconciliation in observed.told.branches:
        counted = sum(1 for item in observed.told.conflicts if item.reconciliation == reconciliation.id)
        is_valid = reconciliation.phase == "settled" and counted == reconciliation.conflicts
        yield None if is_valid else f"{reconciliation}, of which {counted} conflicts are listed"
    for conflict in observed.told.conflicts:
        yield None if conflict.phase == "settled" else f"{conflict} is open after all has healed"


def order_statuses_are_expected(orders: OrderIndex) -> Findings:
    """Check that no order received a 500 or a validation error, except for a reused key."""
    for request in orders.observed.evidence.asked:
        is_reused = request.status == KEY_REUSED and len(orders.attempted[request.key]) > 1
        is_valid = request.status in EXPECTED_STATUSES or is_reused
        yield None if is_valid else f"{request.via} answered {request.status} to {request.do}: {request.words}"


Check = Callable[[OrderIndex], Findings]

ORDER_CHECKS: dict[Check, str] = {
    outbox_entries_become_tasks: "what was answered with 202 is the cluster's when all has healed",
    one_order_per_key: "6: the same key with other contents is refused, on whichever side it came second",
    every_order_succeeds: "2: every order comes to its end once all has healed",
    each_order_is_charged_once: "the effect of each order is there once; whatever was done twice is undone",
    ledger_matches_committed_results: "3: a stale attempt does not write over the one that counts",
    ledger_matches_order_amounts: "the book has what was ordered, to the cent",
    offline_runs_are_reported: "nothing that an island did is dropped in silence",
    compensations_have_conflicts: "whatever was undone is on record as a conflict",
    partitions_are_reconciled: "every cut is reconciled, and every conflict settled by its rule",
    order_statuses_are_expected: "7: every answer is one of those the API names; none is a fault of ours",
}
COMMON_CHECKS: Sequence[guarantees.Check] = (
    guarantees.acknowledged_tasks_are_durable,
    guarantees.one_task_per_idempotency_key,
    guarantees.one_result_on_all_peers,
    guarantees.one_leader_per_term,
    guarantees.replicas_agree,
    guarantees.peers_stay_up,
)


def run_checks(orders: OrderIndex) -> list[LiveCheckResult]:
    """Run every check and return the results in a fixed order."""
    common = [run_check(check, guarantees.RESPONSE_CHECKS[check], orders.observed.evidence) for check in COMMON_CHECKS]
    return [*(run_check(check, guarantee, orders) for check, guarantee in ORDER_CHECKS.items()), *common]
