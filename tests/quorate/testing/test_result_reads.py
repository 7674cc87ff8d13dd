"""Tests for how handles read results from real peers in the simulator."""

import pytest

from quorate.testing import Cluster


@pytest.mark.parametrize("handler", ["builtin.fail", "builtin.noop"])
def test_isolated_peer_answers_no_request_for_a_result(cluster: Cluster, handler: str) -> None:
    isolated = next(peer for peer in cluster.peers if peer != cluster.leader)
    handle = cluster.connect(isolated, timeout=8).submit(handler)
    cluster.run_until(lambda: cluster.info(handle.id).has_ended)
    cluster.run(1)
    cluster.partition(isolated)
    with pytest.raises(TimeoutError):
        handle.result(timeout=20)
