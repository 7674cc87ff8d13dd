"""Tests for how handles read results from real peers in the simulator."""

import pytest

import quorate
from quorate.testing import Cluster


def count_reads(cluster: Cluster) -> int:
    return sum(peer.raft.counters.reads for peer in cluster._replicas())


def follower(cluster: Cluster) -> str:
    return next(peer for peer in cluster.peers if peer != cluster.leader)


def test_result_of_succeeded_task_needs_no_read_index(cluster: Cluster) -> None:
    client = cluster.via(follower(cluster))
    client.run("builtin.noop")
    before = count_reads(cluster)
    handle = client.submit("builtin.echo", 1)
    assert handle.result() == [1]
    assert count_reads(cluster) == before
    assert client.task(handle.id).result() == [1]
    assert count_reads(cluster) > before, "a lookup by ID is linearizable"


@pytest.mark.parametrize(("handler", "isolated_s"), [("builtin.fail", 0), ("builtin.noop", 1)])
def test_isolated_peer_reports_no_failure_and_no_success_once_it_has_lost_the_leader(
    cluster: Cluster, handler: str, isolated_s: float
) -> None:
    isolated = follower(cluster)
    handle = cluster.connect(isolated, timeout=8).submit(handler)
    cluster.run_until(lambda: cluster.info(handle.id).has_ended)
    cluster.run(1)
    cluster.partition(isolated)
    cluster.run(isolated_s)
    with pytest.raises(quorate.NoQuorumError):
        handle.result()
