from decimal import Decimal

from shop import total

from quorate.testing import Cluster


def test_total_survives_leader_partition(cluster: Cluster) -> None:
    cluster.register(total)
    handle = total.submit(price=Decimal("19.99"), quantity=3)
    with cluster.partition(cluster.leader):
        cluster.run(30)  # virtual seconds
    assert handle.result(timeout=60) == Decimal("59.97")
