"""The final audit, implemented as pure functions over the collected records.

Expectations are derived from the orders alone. They are compared with the records of the gateway, the warehouse and the
carrier, and then with the cluster's state. A check that finds nothing to examine fails.
"""

from collections.abc import Callable

from examples.orders.checks.books import Books, CheckResult
from examples.orders.checks.effects import (
    goods_moved_once,
    money_moved_once,
    parcels_sent_once,
    sagas_ended,
    sales_are_atomic,
    steps_in_order,
    stock_adds_up,
)
from examples.orders.checks.outages import breaker_worked, gateway_protected
from examples.orders.checks.reports import reported_once
from examples.orders.checks.robots import throttle_respected
from examples.orders.checks.sales import sales_add_up
from examples.orders.checks.tasks import (
    accepted_once,
    fences_increase,
    nothing_missing,
    peers_agree,
    results_match_records,
)
from examples.orders.checks.waits import vips_ahead

CHECKS: tuple[Callable[[Books], CheckResult], ...] = (
    accepted_once,
    nothing_missing,
    peers_agree,
    money_moved_once,
    goods_moved_once,
    stock_adds_up,
    parcels_sent_once,
    sales_are_atomic,
    sagas_ended,
    steps_in_order,
    fences_increase,
    results_match_records,
    throttle_respected,
    breaker_worked,
    gateway_protected,
    reported_once,
    sales_add_up,
    vips_ahead,
)


def check(books: Books) -> list[CheckResult]:
    """Run all checks and return their results in display order."""
    return [run_check(books) for run_check in CHECKS]
