"""Tests for how handles read results from real peers in the simulator."""

import asyncio

import pytest

import quorate
from quorate.client.read_ahead import CALL_STREAK, QUICK_CALL_S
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


@quorate.task("nap")
async def nap(seconds: float) -> float:
    await asyncio.sleep(seconds)
    return seconds


def test_repeated_quick_calls_get_their_result_with_the_submission(cluster: Cluster) -> None:
    cluster.register(nap)
    cluster.latency = (0.0001, 0.0002)
    cluster.run(1)
    for _ in range(CALL_STREAK):
        handle = cluster.submit(nap, 0.002)
        assert not cluster.info(handle.id).has_ended
        handle.result()
    handle = cluster.submit(nap, 0.002)
    assert cluster.info(handle.id).has_ended
    assert handle.result() == 0.002


def test_wrong_prediction_delays_only_one_submission(cluster: Cluster) -> None:
    cluster.register(nap)
    cluster.latency = (0.0001, 0.0002)
    cluster.run(1)
    for _ in range(CALL_STREAK):
        cluster.submit(nap, 0).result()
    started = cluster.now
    handles = [cluster.submit(nap, 1) for _ in range(3)]
    assert QUICK_CALL_S <= cluster.now - started < 2 * QUICK_CALL_S
    assert [handle.result() for handle in handles] == [1] * 3
