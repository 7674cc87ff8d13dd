"""Run the barriers example on a real peer."""

from pathlib import Path

import quorate
from examples.guide import barriers
from tests.live.processes import LiveCluster


def test_barriers_example_returns_expected_results(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, "a")
    with quorate.Peer(cluster.file, "a", barriers.HANDLERS) as peer, quorate.Client([peer.url]) as client:
        results = barriers.run(client)
    assert results == {
        "steps": ["load"] * 3 + ["sum"] * 3,
        "loaded": "passed",
        "release 7": "rejected",
        "turns": ["ann", "bob", "cem"],
    }
