"""Run the locks example on a real peer."""

from pathlib import Path

import quorate
from examples.guide import locks
from tests.live.processes import LiveCluster


def test_locks_example_returns_expected_results(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, "a")
    with quorate.Peer(cluster.file, "a", locks.HANDLERS) as peer, quorate.Client([peer.url]) as client:
        assert locks.run(client, tmp_path / "ledger.db") == {
            "balance": 10,
            "stale token accepted": False,
            "while locked": "held",
            "later": "closed",
            "third permit": "held",
            "leader": "10.0.0.7:80",
        }
