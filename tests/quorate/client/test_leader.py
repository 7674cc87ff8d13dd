"""Tests for moving a client's requests to the leader."""

from quorate.client.protocol.failover import EndpointPool
from quorate.client.sync import Client
from quorate.testing import Cluster
from tests.polling import eventually
from tests.quorate.fake_cluster import FakeCluster, FakePeer


def count_submissions(peer: FakePeer) -> int:
    return peer.paths().count("POST /v1/tasks")


def test_client_follows_the_leader_of_a_simulated_cluster() -> None:
    with Cluster() as cluster:
        cluster.run("builtin.noop")
        client = cluster.connect(*sorted(cluster.peers, key=cluster.leader.__eq__))
        pool = client._runner.core.transport.router.pool
        for _ in range(2):
            for _ in range(5):
                client.run("builtin.noop")
            assert pool.order[0] == f"http://{cluster.leader}"
            client.operations.transfer_leadership()
            cluster.run(2)


def test_silent_leader_gets_no_submission(cluster: FakeCluster, client: Client) -> None:
    cluster.leader = "c"
    first, _, leader = cluster.peers
    leader.script.extend(["freeze"] * 10)
    for _ in range(3):
        client.submit("builtin.noop")
    eventually(lambda: leader.requests, 10.0, "the probe")
    for _ in range(3):
        client.submit("builtin.noop")
    assert (count_submissions(first), count_submissions(leader)) == (6, 0)


def test_client_with_one_endpoint_stays_there(cluster: FakeCluster) -> None:
    cluster.leader = "c"
    with Client(cluster.endpoints[:1]) as client:
        for _ in range(10):
            client.submit("builtin.noop")
    assert [len(peer.requests) for peer in cluster.peers] == [10, 0, 0]


def test_late_response_of_a_follower_does_not_displace_the_leader() -> None:
    pool = EndpointPool(("a", "b", "c"))
    pool.prefer("c")
    pool.mark_healthy("a")
    assert pool.order == ("c", "a", "b")
    pool.mark_failed("c")
    pool.mark_healthy("b")
    assert pool.order == ("b", "a", "c")
