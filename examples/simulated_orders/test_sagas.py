"""What is expected of an order that may have to be undone: all of it or nothing, whatever goes wrong.

pytest examples/simulated_orders -k hasty --quorate-seeds 20        finds the mistake
pytest examples/simulated_orders -k careful --quorate-seeds 20      does not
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
    """Cents paid, pieces taken and parcels sent, by what the partners have entered."""
    for name in ("bank", "warehouse", "carrier"):
        setattr(partners, name, cluster.ledger(name))
    cluster.register(sagas)

    def of(order: str) -> tuple[int, int, int]:
        paid = sum(effect.data["cents"] for effect in cluster.effects("bank.add", key=order))
        taken = sum(effect.data["pieces"] for effect in cluster.effects("warehouse.add", key=order))
        return paid, taken, len(cluster.effects("carrier.add", key=order))

    return of


@pytest.mark.parametrize("manner", ["hasty", "careful"])
def test_an_order_ends_done_or_undone_and_never_half(cluster: Cluster, books: Books, manner: str) -> None:
    """Through partitions, kills and freezes, with partners that take their time."""
    cluster.latency = (0.2, 2.0)
    submitted = {
        order: cluster.groups.saga(sagas.steps(order, number, CENTS, manner), key=order)
        for order, number in ORDERS.items()
    }
    cluster.chaos(30)
    cluster.run(30)
    cluster.heal()
    outcomes = {order: saga.wait(timeout=120).outcome for order, saga in submitted.items()}
    cluster.run(10)  # whoever wakes up late has woken up
    for order, number in ORDERS.items():
        done = sagas.can_be_done(number)
        assert outcomes[order] == ("done" if done else "undone"), order
        assert books(order) == ((CENTS, -1, 1) if done else (0, 0, 0)), order


@pytest.mark.parametrize("manner", ["hasty", "careful"])
def test_a_peer_that_stops_within_a_refund_does_not_pay_twice(cluster: Cluster, books: Books, manner: str) -> None:
    """It has asked what was paid, and stops before it pays back."""

    def stop_at_the_refund(_: object) -> None:
        cluster.when("bank.read", lambda effect: cluster.freeze(effect.peer, for_s=20))

    cluster.when("bank.add", stop_at_the_refund)
    saga = cluster.groups.saga(sagas.steps("o-3", 3, CENTS, manner), key="o-3")
    cluster.run(40)
    assert saga.wait().outcome == "undone"
    assert books("o-3") == (0, 0, 0)
