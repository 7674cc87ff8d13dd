"""The account of a run, for a person: what was ordered, what islands did, and what the book has.

Law: every line is counted from what is judged; sums are of cents.
"""

from collections.abc import Iterable

from quorate.netsim.live.lifecycle import SummaryRow
from quorate.netsim.live.orders.index import OrderIndex
from quorate.netsim.live.orders.ledger import LedgerLine


def summarize(orders: OrderIndex) -> list[SummaryRow]:
    """`owed` where an answer was lost: what the cluster says."""
    told, book = orders.observed.told, orders.observed.book
    kept = {receipt.order.key for receipt, _ in orders.outbox_entries}
    alone = {run.run for run in book.runs if run.fence is None}
    undone = [line for line in book.lines if line.undone]
    stands = [line for lines in orders.active_lines.values() for line in lines]
    cents = sum(min(owed, default=0) for owed in orders.owed.values())
    return [
        SummaryRow("orders taken", len(orders.owed), cents),
        SummaryRow("of these, kept at first by a peer that was cut off", len(kept)),
        SummaryRow("times that one was carried out on an island", len(alone)),
        SummaryRow("times that a peer came back with something to tell", len(told.branches)),
        SummaryRow("conflicts: done on both sides, or still under way on the other", len(told.conflicts)),
        _sum("undone", undone),
        SummaryRow("refused, since another peer had been given the order", sum(1 for run in book.runs if run.stale)),
        _sum("in the book", stands),
    ]


def _sum(what: str, lines: Iterable[LedgerLine]) -> SummaryRow:
    found = list(lines)
    return SummaryRow(what, len(found), sum(line.cents for line in found))
