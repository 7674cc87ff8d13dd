from shop import charge

from quorate.testing import Cluster


def test_charge_survives_leader_partition(cluster: Cluster) -> None:
    cluster.register(charge)
    handle = cluster.submit(charge, order="o-2", cents=500)
    with cluster.partition(cluster.leader):
        cluster.run(30)  # virtual seconds
    assert handle.result(timeout=60) == "charged 500 cents for o-2"
