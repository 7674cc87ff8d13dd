"""The example of the guide's page about memberships and rates, on a real peer."""

import shlex
import subprocess
import sys
from pathlib import Path

import quorate
from examples.guide import membership
from tests.live.processes import LiveCluster


def test_the_membership_example_does_what_the_page_says(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, "a")
    with quorate.Peer(cluster.file, "a", []) as peer, quorate.Client([peer.url]) as client:
        told = membership.run(client)
        shell = [sys.executable, "-m", "quorate.cli", "--endpoints", peer.url]
        look = shlex.join([*shell, "-o", "json", "memberships", "show", "workers"])
        join = [*shell, "memberships", "join", "workers", "--member", "w9", "--", "sh", "-c", f"{look}; exit 3"]
        joined = subprocess.run(join, capture_output=True, text=True, timeout=60, check=False)
        hurry = [*shell, "limit", "door", "1", "--per", "60", "--wait", "0"]
        codes = [subprocess.run(hurry, capture_output=True, timeout=60, check=False).returncode for _ in range(2)]
    assert (joined.returncode, '"w9"' in joined.stdout) == (3, True), joined
    assert codes == [0, 4], "the second would have to wait a minute"
    assert told["stayed"] + told["moved to the third"] == len(membership.SHARDS)
    assert told["moved to the third"] > 0
    assert told["seconds for 15 deeds"] >= 0.19, "five at once, ten at fifty a second"
