"""Summarize an orders run for display, using the same evidence as the checks. Amounts are in cents."""

from collections.abc import Iterable

from quorate.netsim.live.lifecycle import SummaryRow
from quorate.netsim.live.orders.index import OrderIndex
from quorate.netsim.live.orders.ledger import LedgerLine


def summarize(orders: OrderIndex) -> list[SummaryRow]:
    """Return the summary rows.

    An order whose response was lost counts as accepted if the cluster has a task for it.
    """
    state, order_ledger = orders.observed.partition_state, orders.observed.ledger
    outbox_keys = {receipt.order.key for receipt, _ in orders.outbox_entries}
    offline_runs = {run.run for run in order_ledger.runs if run.fence is None}
    compensated = [line for line in order_ledger.lines if line.undone]
    active = [line for lines in orders.active_lines.values() for line in lines]
    cents = sum(min(valid_amounts, default=0) for valid_amounts in orders.valid_amounts.values())
    return [
        SummaryRow("orders accepted", len(orders.valid_amounts), cents),
        SummaryRow("orders first stored in an outbox", len(outbox_keys)),
        SummaryRow("handler runs in a minority partition", len(offline_runs)),
        SummaryRow("reconciliations", len(state.reconciliations)),
        SummaryRow("conflicts (order ran on both sides)", len(state.conflicts)),
        _sum("charges compensated", compensated),
        SummaryRow("writes rejected for a stale fencing token", sum(1 for run in order_ledger.runs if run.stale)),
        _sum("charges in the ledger", active),
    ]


def _sum(label: str, lines: Iterable[LedgerLine]) -> SummaryRow:
    found = list(lines)
    return SummaryRow(label, len(found), sum(line.cents for line in found))
