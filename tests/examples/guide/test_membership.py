"""Run the membership example on a real peer."""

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
    assert (joined.returncode, '"w9"' in joined.stdout) == (3, True), joined
    assert results["stayed"] + results["moved to the third"] == len(membership.SHARDS)
    assert results["moved to the third"] > 0
