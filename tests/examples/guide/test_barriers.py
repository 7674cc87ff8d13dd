"""The example of the guide's page about barriers, latches, votes and rings, on a real peer."""

from pathlib import Path

import quorate
from examples.guide import barriers
from tests.live.processes import LiveCluster


def test_the_barriers_example_does_what_the_page_says(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, "a")
    with quorate.Peer(cluster.file, "a", barriers.HANDLERS) as peer, quorate.Client([peer.url]) as client:
        told = barriers.run(client)
    assert told == {
        "steps": ["load"] * 3 + ["sum"] * 3,
        "ready": True,
        "loaded": True,
        "release 7": "rejected",
        "turns": ["ann", "bob", "cem"],
    }
