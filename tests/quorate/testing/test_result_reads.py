"""Tests for how handles read results from real peers in the simulator, which has no channels."""

from typing import Any

import pytest

import quorate
from quorate.testing import Cluster


def count_read_rounds(cluster: Cluster) -> int:
    return sum(peer.raft.counters.reads for peer in cluster._replicas())


def submit_through_follower(cluster: Cluster, handler: str, **options: Any) -> tuple[str, quorate.Handle[Any]]:
    """Return a follower and the handle of a task that it has seen end."""
    follower = next(peer for peer in cluster.peers if peer != cluster.leader)
    handle = cluster.connect(follower, timeout=8).options(retry={"max": 0}, **options).submit(handler)
    cluster.run_until(lambda: cluster.info(handle.id).has_ended)
    cluster.run(1)
    return follower, handle


def test_success_needs_a_read_round_only_if_another_handle_submitted_the_task(cluster: Cluster) -> None:
    follower = next(peer for peer in cluster.peers if peer != cluster.leader)
    handle = cluster.via(follower).submit("builtin.echo", 1)
    before = count_read_rounds(cluster)
    assert handle.result() == [1]
    assert count_read_rounds(cluster) == before
    assert cluster.via(follower).task(handle.id).result() == [1]
    assert count_read_rounds(cluster) > before


@pytest.mark.parametrize(
    ("handler", "options", "isolated_s"),
    [
        pytest.param("builtin.fail", {}, 0, id="a failure may have been retried"),
        pytest.param("builtin.noop", {"partition": {"on_partition": "continue"}}, 0, id="a result may conflict"),
        pytest.param("builtin.noop", {}, 1, id="an outdated replica may have missed a purge"),
    ],
)
def test_isolated_peer_reports_no_outcome_that_may_have_changed(
    cluster: Cluster, handler: str, options: dict[str, Any], isolated_s: float
) -> None:
    follower, handle = submit_through_follower(cluster, handler, **options)
    cluster.partition(follower)
    cluster.run(isolated_s)
    with pytest.raises(TimeoutError):
        handle.result(timeout=20)


def test_result_is_read_from_a_peer_that_does_not_have_the_task_yet(cluster: Cluster) -> None:
    lagging, stopped = (peer for peer in cluster.peers if peer != cluster.leader)
    client = cluster.connect(stopped, lagging)
    cluster.partition(lagging, for_s=3)
    handle = client.submit("builtin.echo", 1)
    cluster.kill(stopped)
    assert handle.result() == [1]
