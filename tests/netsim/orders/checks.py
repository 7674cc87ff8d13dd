"""Check that every order was processed as guaranteed and that the ledger balances.

These black-box checks compare the clients' receipts with the cluster's tasks, and the tasks with the ledger. Each
yields one finding per item it examines.
"""

from collections.abc import Callable, Sequence

from quorate.netsim.live import checks as guarantees
from quorate.netsim.live.checks import Findings, LiveCheckResult, run_check
from tests.netsim.orders.index import OrderIndex, line_of, run_of
from tests.netsim.orders.workload import ACCEPTED, ACCEPTED_LOCALLY, KEY_REUSED

EXPECTED_STATUSES = (ACCEPTED, ACCEPTED_LOCALLY, 429, 503, 504, 0)


def outbox_entries_become_tasks(orders: OrderIndex) -> Findings:
    """Check that each order that a peer stored for later delivery (HTTP 202) eventually became a task.

    The cluster may reject such an order only if a different order used the same idempotency key.
    """
    for receipt, entry in orders.outbox_entries:
        key = receipt.order.key
        where = f"order {key} (outbox entry {receipt.outbox_entry} of {receipt.peer})"
        if entry is None:
            yield f"{where} is missing from the outbox"
        elif entry.state == "refused" and len(orders.attempted[key]) > 1:
            yield None if entry.reason.startswith("key_reused") else f"{where} was rejected: {entry.reason}"
        elif entry.state != "delivered":
            yield f"{where} is still {entry.state} after all partitions were healed: {entry.reason}"
        else:
            task = orders.tasks.get(key)
            is_committed = task is not None and entry.committed_ids == [task.id]
            yield (
                None if is_committed else f"{where} was committed as {entry.committed_ids}, but the cluster has {task}"
            )


def one_order_per_key(orders: OrderIndex) -> Findings:
    """Check that the cluster never accepted two different orders with the same idempotency key."""
    for key, accepted in orders.accepted.items():
        yield f"two different orders were accepted with key {key}: {accepted}" if len(accepted) > 1 else None


def every_order_succeeds(orders: OrderIndex) -> Findings:
    """Check that every order task succeeded. The handlers have no permanent failures."""
    for key, task in orders.tasks.items():
        yield None if task.state == "succeeded" else f"order {key} is {task.state}: {task.error}"


def each_order_is_charged_once(orders: OrderIndex) -> Findings:
    """Check that the ledger has exactly one charge for each order, not counting charges that were reversed."""
    for key in orders.tasks:
        found = orders.active_lines.get(key, [])
        yield None if len(found) == 1 else f"order {key} has {len(found)} active ledger lines, expected 1: {found}"
    for key in orders.active_lines.keys() - orders.tasks.keys():
        yield f"the ledger has {orders.active_lines[key]}, but the cluster has no order {key}"


def ledger_matches_committed_results(orders: OrderIndex) -> Findings:
    """Check that each order's charge in the ledger was written by the handler call that the task's result names."""
    for key, task in orders.tasks.items():
        for line in orders.active_lines.get(key, [])[:1]:
            message = f"order {key} has result {task.result}, but run {line.run} wrote its ledger line"
            yield None if line.run == line_of(task) else message


def ledger_matches_order_amounts(orders: OrderIndex) -> Findings:
    """Check that the amount charged for each order equals the amount ordered."""
    for key, valid_amounts in orders.valid_amounts.items():
        charged = sum(line.cents for line in orders.active_lines.get(key, ()))
        yield (
            None
            if charged in valid_amounts
            else f"order {key} was charged {charged} cents, expected one of {sorted(valid_amounts)}"
        )


def offline_runs_are_reported(orders: OrderIndex) -> Findings:
    """Check that the cluster accounts for every order that a peer processed while it had no quorum.

    The handler's result must either become the task's result or be recorded as conflicting with another result.
    """
    reported = {run_of(task) for task in orders.tasks.values()}
    for conflict in orders.observed.partition_state.conflicts:
        reported |= {conflict.island.run, "" if conflict.cluster is None else conflict.cluster.run}
    for run in orders.observed.ledger.runs:
        if run.fence is None:
            message = f"offline run {run.run} of order {run.order_key} is neither its result nor part of a conflict"
            yield None if run.run in reported else message


def compensations_have_conflicts(orders: OrderIndex) -> Findings:
    """Check that a charge was reversed only to resolve a recorded conflict between two results of the same order."""
    compensated_runs = {
        item.island.run for item in orders.observed.partition_state.conflicts if item.outcome == "compensated"
    }
    for line in orders.observed.ledger.lines:
        if line.undone:
            yield None if line.run in compensated_runs else f"{line} was compensated without a matching conflict"


def partitions_are_reconciled(orders: OrderIndex) -> Findings:
    """Check that the peers uploaded all results that they produced without a quorum, and that no conflict is open.

    The cluster keeps a reconciliation record of each upload. The conflict count in that record must equal the number of
    listed conflicts that refer to it.
    """
    observed = orders.observed
    for peer, pending_uploads in observed.partition_state.pending_uploads.items():
        yield f"{peer} has not uploaded {pending_uploads} offline results" if pending_uploads else None
    for reconciliation in observed.partition_state.reconciliations:
        counted = sum(1 for item in observed.partition_state.conflicts if item.reconciliation == reconciliation.id)
        is_valid = reconciliation.phase == "settled" and counted == reconciliation.conflicts
        yield None if is_valid else f"{reconciliation} is unsettled or does not match its {counted} listed conflicts"
    for conflict in observed.partition_state.conflicts:
        yield None if conflict.phase == "settled" else f"{conflict} is still open after all partitions were healed"


def order_statuses_are_expected(orders: OrderIndex) -> Findings:
    """Check that no order received HTTP 500 or a validation error, unless it reused another order's idempotency key."""
    for request in orders.observed.evidence.requests:
        is_reused = request.status == KEY_REUSED and len(orders.attempted[request.key]) > 1
        is_valid = request.status in EXPECTED_STATUSES or is_reused
        yield (
            None
            if is_valid
            else f"{request.via} returned unexpected status {request.status} for {request.action}: {request.error}"
        )


Check = Callable[[OrderIndex], Findings]

ORDER_CHECKS: dict[Check, str] = {
    outbox_entries_become_tasks: "every order accepted with 202 reaches the cluster after the partition",
    one_order_per_key: "idempotency: key reuse with a different body is rejected, even across a partition",
    every_order_succeeds: "at-least-once execution: every order succeeds after the partitions end",
    each_order_is_charged_once: "each order is charged once, and duplicate charges are compensated",
    ledger_matches_committed_results: "fencing: a stale attempt does not overwrite the committed attempt's charge",
    ledger_matches_order_amounts: "the amount charged equals the amount ordered",
    offline_runs_are_reported: "no result from a minority partition is silently dropped",
    compensations_have_conflicts: "every compensation is recorded as a conflict",
    partitions_are_reconciled: "every partition is reconciled and every conflict is resolved",
    order_statuses_are_expected: "explicit outcomes: every response has a documented status other than 500",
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
