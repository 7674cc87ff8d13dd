"""Test that every order is fully completed or fully compensated, despite faults.

`pytest examples/simulated_orders -k racy --quorate-seeds 20` finds the race. With `-k safe`, the tests pass.
"""

from collections.abc import Callable

import pytest

from examples.simulated_orders import sagas
from examples.simulated_orders.partners import partners
from quorate.testing import Cluster

ORDERS = {f"o-{number}": number for number in range(1, 13)}
CENTS = 999
Books = Callable[[str], tuple[int, int, int]]


@pytest.fixture
def books(cluster: Cluster) -> Books:
    """Return a function that gives an order's net payment, stock change and number of parcels."""
    for name in ("bank", "warehouse", "carrier"):
        setattr(partners, name, cluster.ledger(name))
    cluster.register(sagas)

    def totals(order: str) -> tuple[int, int, int]:
        paid = sum(effect.data["cents"] for effect in cluster.effects("bank.add", key=order))
        taken = sum(effect.data["pieces"] for effect in cluster.effects("warehouse.add", key=order))
        return paid, taken, len(cluster.effects("carrier.add", key=order))

    return totals


@pytest.mark.parametrize("variant", ["racy", "safe"])
def test_order_ends_completed_or_compensated(cluster: Cluster, books: Books, variant: str) -> None:
    """Run the sagas with slow external services, partitions, kills and freezes."""
    cluster.latency = (0.2, 2.0)
    submitted = {
        order: cluster.groups.saga(sagas.steps(order, number, CENTS, variant), key=order)
        for order, number in ORDERS.items()
    }
    cluster.chaos(30)
    cluster.run(30)
    cluster.heal()
    outcomes = {order: saga.wait(timeout=120).outcome for order, saga in submitted.items()}
    cluster.run(10)  # Give stale attempts time to resume.
    for order, number in ORDERS.items():
        done = sagas.can_complete(number)
        assert outcomes[order] == ("done" if done else "compensated"), order
        assert books(order) == ((CENTS, -1, 1) if done else (0, 0, 0)), order


@pytest.mark.parametrize("variant", ["racy", "safe"])
def test_peer_frozen_during_refund_does_not_pay_twice(cluster: Cluster, books: Books, variant: str) -> None:
    """Freeze the peer between reading the balance and writing the refund."""

    def freeze_during_refund(_: object) -> None:
        cluster.when("bank.read", lambda effect: cluster.freeze(effect.peer, for_s=20))

    cluster.when("bank.add", freeze_during_refund)
    saga = cluster.groups.saga(sagas.steps("o-3", 3, CENTS, variant), key="o-3")
    cluster.run(40)
    assert saga.wait().outcome == "compensated"
    assert books("o-3") == (0, 0, 0)
