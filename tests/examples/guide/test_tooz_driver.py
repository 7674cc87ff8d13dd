"""Run the example of the driver for tooz, OpenStack's coordination library, on a real peer."""

from pathlib import Path

import quorate
from examples.guide import tooz_driver
from tests.live.processes import LiveCluster


def test_tooz_example_reports_expected_members_leader_and_lock_result(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, "a")
    with quorate.Peer(cluster.file, "a", []) as peer:
        results = tooz_driver.run(peer.url.replace("http://", "quorate://"))
    assert results == {
        "members": {b"host-1": {"zone": "a"}, b"host-2": {"zone": "b"}},
        "leader": b"host-1",
        "the other got the lock": False,
        "elected": [b"host-1", b"host-2"],
    }
