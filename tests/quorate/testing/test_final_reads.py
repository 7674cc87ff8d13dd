"""Tests for `consistency=final`, with which handles read results, against real peers in the simulator."""

import pytest

import quorate
from quorate.testing import Cluster


def count_reads(cluster: Cluster) -> int:
    return sum(peer.raft.counters["reads"] for peer in cluster._replicas())


def follower(cluster: Cluster) -> str:
    return next(peer for peer in cluster.peers if peer != cluster.leader)


def test_result_of_succeeded_task_needs_no_read_index(cluster: Cluster) -> None:
    client = cluster.via(follower(cluster))
    client.run("builtin.noop")
    before = count_reads(cluster)
    handle = client.submit("builtin.echo", 1)
    assert handle.result() == client.task_handle(handle.id).result() == [1]
    assert count_reads(cluster) == before


def test_failure_is_not_reported_by_a_peer_that_missed_the_retry(cluster: Cluster) -> None:
    isolated = follower(cluster)
    handle = cluster.submit("builtin.fail")
    assert handle.exception() is not None
    cluster.run(1)
    cluster.partition(isolated)
    with pytest.raises(quorate.NoQuorumError):
        cluster.connect(isolated, timeout=8).task_handle(handle.id).result()


def test_success_is_not_reported_by_a_peer_without_a_leader(cluster: Cluster) -> None:
    isolated = follower(cluster)
    handle = cluster.submit("builtin.noop")
    handle.result()
    cluster.run(1)
    cluster.partition(isolated)
    cluster.run(1)
    with pytest.raises(quorate.NoQuorumError):
        cluster.connect(isolated, timeout=8).task_handle(handle.id).result()
