"""The release before this one and this one in the same cluster, as in the middle of an upgrade.

Before the first release its place is taken by the version whose files `make formats` kept last.
"""

import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.live.processes import ROOT, LiveCluster
from tests.polling import eventually

VERSION = "0.0.1"
"""What the older program takes itself for, which shows that it is the one that runs."""


FORMAT_FIXTURES = "tests/formats/kept/*/commands.json"


def git(*words: str) -> bytes:
    """b"" if it fails: outside a clone there are no releases."""
    if shutil.which("git") is None:
        return b""
    return subprocess.run(["git", *words], cwd=ROOT, capture_output=True, check=False).stdout


def previous_revision() -> str:
    """The newest release, or the commit that stands for it; "": this is no whole clone."""
    tags = git("tag", "--list", "v*", "--merged", "HEAD", "--no-contains", "HEAD", "--sort=-version:refname")
    kept = git("log", "-1", "--format=%H", "--diff-filter=A", "--", FORMAT_FIXTURES)
    return next(iter([*tags.decode().split(), *kept.decode().split()]), "")


@pytest.fixture
def release(tmp_path: Path) -> Path:
    """The tree of the version before."""
    commit = previous_revision()
    if not commit:
        pytest.skip("the version before is in the history of a clone, and this is none")
    tree = tmp_path / "release"
    told = tree / f"quorate-{VERSION}.dist-info"
    told.mkdir(parents=True)
    (told / "METADATA").write_text(f"Metadata-Version: 2.1\nName: quorate\nVersion: {VERSION}\n")
    subprocess.run(["tar", "-x", "-C", str(tree)], input=git("archive", commit), check=True)
    return tree


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LiveCluster]:
    made = LiveCluster(tmp_path)
    yield made
    made.stop()


@pytest.mark.slow  # three processes, one of them started twice
def test_a_cluster_of_the_previous_release_and_this_one_works_and_is_upgraded(
    release: Path, cluster: LiveCluster
) -> None:
    """Each takes in what others run, as long as the versions are mixed, and afterwards."""
    cluster.start_from(release, "c")
    cluster.start("a", "b")
    cluster.wait_until_ready()
    _assert_all_peers_run_tasks(cluster)
    assert [peer["version"] for peer in cluster.view("a")["peers"] if peer["id"] == "c"] == [VERSION]
    cluster.kill("c")
    cluster.start("c")
    cluster.wait_until_ready()
    newest = max(levels[1] for peer in cluster.view("a")["peers"] if (levels := peer["levels"]))
    eventually(lambda: cluster.view("c")["level"] == newest, 30.0, "the level rises when all have the new version")
    _assert_all_peers_run_tasks(cluster)


def _assert_all_peers_run_tasks(cluster: LiveCluster) -> None:
    """Tasks accepted by each peer end, at every peer, and some run on each."""
    tasks = [cluster.submit(peer, "builtin.sleep", args={"seconds": 0.2}) for peer in cluster.ids for _ in range(8)]
    ends = [cluster.wait_for_task(peer, task) for peer in cluster.ids for task in tasks]
    assert {end["state"] for end in ends} == {"succeeded"}
    assert {end["peer"] for end in ends} == set(cluster.ids)
