"""Run the membership and rate limiter example on a real peer."""

import shlex
import subprocess
import sys
from pathlib import Path

import pytest

import quorate
from examples.guide import membership
from tests.live.processes import LiveCluster


@pytest.mark.slow
def test_membership_example_and_related_cli_commands_give_expected_results(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, "a")
    with quorate.Peer(cluster.file, "a", []) as peer, quorate.Client([peer.url]) as client:
        results = membership.run(client)
        shell = [sys.executable, "-m", "quorate.cli", "--endpoints", peer.url]
        show = shlex.join([*shell, "-o", "json", "coord", "presence", "show", "workers"])
        join = [*shell, "coord", "presence", "join", "workers", "--member", "w9", "--", "sh", "-c", f"{show}; exit 3"]
        joined = subprocess.run(join, capture_output=True, text=True, timeout=60, check=False)
        acquire = [*shell, "coord", "limiter", "acquire", "door", "1", "--per", "60", "--wait-timeout", "0"]
        codes = [subprocess.run(acquire, capture_output=True, timeout=60, check=False).returncode for _ in range(2)]
    assert (joined.returncode, '"w9"' in joined.stdout) == (3, True), joined
    assert codes == [0, 4], "the second would have to wait a minute"
    assert results["stayed"] + results["moved to the third"] == len(membership.SHARDS)
    assert results["moved to the third"] > 0
    assert results["seconds for 15 permits"] >= 0.19, "five at once, ten at fifty a second"
