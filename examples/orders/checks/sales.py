"""Check the map-reduce that totals the day's sales."""

from examples.orders.checks.books import Books, CheckResult, check_result
from examples.orders.gateway.ledger import LedgerOutcome
from examples.orders.gateway.statement import Sales, add, single_transfer
from examples.orders.order import Step


def sales_add_up(books: Books) -> CheckResult:
    """Check that the computed totals match both the orders and the gateway's ledger."""
    by_orders = add(
        single_transfer("charge" if step is Step.PAY else "refund", order.amount_cents)
        for order in books.orders
        for step in books.expectations[order.number].effects
        if step in (Step.PAY, Step.VOID, Step.REFUND)
    )
    by_ledger = add(
        single_transfer(line.transfer.value, line.cents) for line in books.ledger if line.outcome is LedgerOutcome.MOVED
    )
    problems = [
        f"{source} total {_describe(due)}, but the map-reduce returned {_describe(books.sales)}"
        for source, due in (("the orders", by_orders), ("the ledger entries", by_ledger))
        if books.sales != due
    ]
    return check_result("sales totals match", problems, _describe(by_ledger))


def _describe(sales: Sales | None) -> str:
    if sales is None:
        return "nothing"
    return (
        f"{sales['charged'] / 100:,.2f} in {sales['charges']:,} charges, {sales['refunded'] / 100:,.2f} "
        f"in {sales['refunds']:,} refunds"
    )
