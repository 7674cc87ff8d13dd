"""Run the membership example on a real peer."""

from pathlib import Path

import quorate
from examples.guide import membership
from tests.live.processes import LiveCluster


def test_membership_example_gives_expected_results(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, "a")
    with quorate.Peer(cluster.file, "a", []) as peer, quorate.Client([peer.url]) as client:
        results = membership.run(client)
    assert results["stayed"] + results["moved to the third"] == len(membership.SHARDS)
    assert results["moved to the third"] > 0
