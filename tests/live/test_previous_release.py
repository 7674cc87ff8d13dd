"""Test a cluster that mixes peers of the previous release and of the current code, as during a rolling upgrade.

Until a release exists, the test uses the last commit that recorded samples of the data formats (`make formats`).
"""

import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.live.processes import ROOT, LiveCluster
from tests.polling import eventually

VERSION = "0.0.1"
"""The version assigned to the old code, so that the test can verify which code is running."""


FORMAT_FIXTURES = "tests/formats/golden"


def git(*arguments: str) -> bytes:
    """Run git and return its output, which is empty if git fails or is not installed."""
    if shutil.which("git") is None:
        return b""
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, check=False).stdout


def previous_revision() -> str:
    """Return the git revision to treat as the previous release, or "" if the git history is unavailable.

    This is the latest release tag. If there is none, it is the last commit that recorded the data formats.
    """
    tags = git("tag", "--list", "v*", "--merged", "HEAD", "--no-contains", "HEAD", "--sort=-version:refname")
    fixture_commit = git("log", "-1", "--format=%H", "--", FORMAT_FIXTURES)
    return next(iter([*tags.decode().split(), *fixture_commit.decode().split()]), "")


@pytest.fixture
def release(tmp_path: Path) -> Path:
    """Extract the source tree of the previous release."""
    commit = previous_revision()
    if not commit:
        pytest.skip("requires the full git history")
    tree = tmp_path / "release"
    dist_info = tree / f"quorate-{VERSION}.dist-info"
    dist_info.mkdir(parents=True)
    (dist_info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: quorate\nVersion: {VERSION}\n")
    subprocess.run(["tar", "-x", "-C", str(tree)], input=git("archive", commit), check=True)
    return tree


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LiveCluster]:
    cluster = LiveCluster(tmp_path)
    yield cluster
    cluster.stop()


@pytest.mark.slow  # Starts three peers and restarts one.
def test_mixed_version_cluster_runs_tasks_and_can_be_upgraded(release: Path, cluster: LiveCluster) -> None:
    cluster.start_from(release, "c")
    cluster.start("a", "b")
    cluster.wait_until_ready()
    _assert_all_peers_run_tasks(cluster)
    assert [peer["version"] for peer in cluster.view("a")["peers"] if peer["id"] == "c"] == [VERSION]
    cluster.kill("c")
    cluster.start("c")
    cluster.wait_until_ready()
    newest = max(levels[1] for peer in cluster.view("a")["peers"] if (levels := peer["levels"]))
    eventually(
        lambda: cluster.view("c")["level"] == newest, 30.0, "the feature level rises once all peers are upgraded"
    )
    _assert_all_peers_run_tasks(cluster)


def _assert_all_peers_run_tasks(cluster: LiveCluster) -> None:
    tasks = [cluster.submit(peer, "builtin.sleep", args={"seconds": 0.2}) for peer in cluster.ids for _ in range(8)]
    results = [cluster.wait_for_task(peer, task) for peer in cluster.ids for task in tasks]
    assert {result["state"] for result in results} == {"succeeded"}
    assert {result["peer"] for result in results} == set(cluster.ids)
