"""A client does not use a discovered address at which a peer of another cluster now responds."""

import pytest

import quorate
from quorate.testing import Cluster

pytestmark = pytest.mark.slow


def test_submission_does_not_reach_another_cluster(cluster: Cluster) -> None:
    client = cluster.connect("a", "b")
    pool = client._runner.core.transport.router.pool
    pool.cluster = client.cluster().cluster  # A simulated client does not run the discovery itself.
    (discovered,) = cluster.connect("c").endpoints
    pool.update_members([*client.endpoints, discovered])
    pool.prefer(discovered)
    client.cluster()
    assert pool.order[0] == discovered

    # From the client's point of view, the peer at the discovered address now belongs to another cluster.
    pool.cluster = "production"
    pool.prefer(discovered)
    client.submit("builtin.noop")
    assert pool.order[-1] == discovered

    cluster.kill("a", "b")
    with pytest.raises(quorate.RequestRejectedError, match="does not belong to the cluster 'production'"):
        client.submit("builtin.noop")
