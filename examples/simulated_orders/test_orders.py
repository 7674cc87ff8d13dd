"""Test that every order gets one charge, one reservation and one parcel, despite faults.

`pytest examples/simulated_orders -k naive --quorate-seeds 50` finds the race. With `-k fenced`, the tests pass.
"""

from types import ModuleType

import pytest

from examples.simulated_orders import fenced, naive
from examples.simulated_orders.partners import partners
from quorate.testing import Cluster

ORDERS = [f"o-{n}" for n in range(1, 13)]
PARTNERS = ("bank", "warehouse", "carrier")


@pytest.fixture(params=[naive, fenced], ids=["naive", "fenced"])
def orders(request: pytest.FixtureRequest, cluster: Cluster) -> ModuleType:
    """Register the workflow and replace its external services with simulated ledgers."""
    for name in PARTNERS:
        setattr(partners, name, cluster.ledger(name))
    workflow: ModuleType = request.param
    cluster.register(workflow)
    return workflow


def test_every_order_is_charged_reserved_and_shipped_once(cluster: Cluster, orders: ModuleType) -> None:
    cluster.latency = (0.2, 2.0)  # External calls take 0.2 to 2 seconds.
    for order in ORDERS:
        orders.place.options(key=order).submit(order, 999)
    cluster.chaos(20)
    cluster.run(20)
    cluster.heal()
    cluster.run_until(lambda: all(cluster.effects("carrier.add", key=order) for order in ORDERS))
    cluster.run(10)
    for partner in PARTNERS:
        for order in ORDERS:
            assert len(cluster.effects(f"{partner}.add", key=order)) == 1, f"{partner}, {order}"


def test_a_frozen_peer_does_not_charge_twice(cluster: Cluster, orders: ModuleType) -> None:
    cluster.when("bank.read", lambda effect: cluster.freeze(effect.peer, for_s=20))
    orders.place.options(key="o-1").submit("o-1", 999)
    cluster.run(30)
    assert len(cluster.effects("bank.add", key="o-1")) == 1
