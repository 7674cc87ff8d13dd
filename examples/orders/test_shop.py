"""Test the shop on a simulated cluster, with the services and the checks of the demo.

Run `pytest examples/orders`, and add `--quorate-seeds 20` to try more timings and faults.
"""

from collections.abc import Callable

import pytest

from examples.orders import audit, services, shop
from examples.orders.deployment import WORKFLOWS
from examples.orders.partners import SIGNATURE, Partners
from examples.orders.sources import generate
from quorate.testing import Cluster

SALE = shop.Order("o-1", "sell", "France", quantity=2, cents=shop.SIGNATURE_CENTS)
Connect = Callable[[Partners], None]


@pytest.fixture
def connect(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Connect:
    """Register the shop, and return a function that routes its requests to simulated services."""
    cluster.register(shop)

    def connect(partners: Partners) -> None:
        def handle(request: services.Request) -> tuple[int, str]:
            record, status = partners.handle(request, cluster.now)
            cluster.effect(request.action, order=request.order, outcome=record.outcome)
            return status, record.id

        monkeypatch.setattr(services, "send", lambda request: cluster.call_external(handle, request))

    return connect


def check_books(partners: Partners) -> None:
    checks = (audit.payments_made_once, audit.stock_levels_match, audit.steps_ran_in_order)
    assert audit.audit(audit.Books(partners), checks) == ({}, {})


@pytest.mark.quorate(crash_everywhere=True)
@pytest.mark.parametrize("obstacle", ["", "carrier.ship", SIGNATURE], ids=["completed", "no_address", "not_signed"])
def test_sale_survives_a_crash_at_any_point(connect: Connect, obstacle: str) -> None:
    partners = Partners([SALE], seed=0)
    partners.obstacles[SALE.number] = obstacle
    connect(partners)
    handle = shop.sell.submit(SALE)
    if obstacle != "carrier.ship":
        handle.signal(shop.signature, obstacle != SIGNATURE)
    assert (handle.exception() is not None) == bool(obstacle)
    check_books(partners)


def test_sale_is_undone_if_nobody_signs_for_three_days(cluster: Cluster, connect: Connect) -> None:
    partners = Partners([SALE], seed=0)
    partners.obstacles[SALE.number] = SIGNATURE
    connect(partners)
    started = cluster.wall_time
    assert shop.sell.submit(SALE).exception() is not None
    assert (cluster.wall_time - started).days == 3
    check_books(partners)


def test_books_balance_after_random_faults(cluster: Cluster, connect: Connect) -> None:
    partners = Partners(generate(20, cluster.seed), cluster.seed)
    connect(partners)
    cluster.latency = (0.2, 2.0)
    handles = {number: WORKFLOWS[order.kind].submit(order) for number, order in partners.orders.items()}
    for number, order in partners.orders.items():
        if order.kind == "sell" and order.cents >= shop.SIGNATURE_CENTS:
            handles[number].signal(shop.signature, partners.obstacles[number] != SIGNATURE)
    cluster.chaos(30)
    cluster.run(30)
    cluster.heal()
    for number, handle in handles.items():
        assert (handle.exception() is not None) == bool(partners.obstacles[number]), number
    cluster.run(10)  # Stale attempts resume.
    check_books(partners)
