"""Tests that the guide's examples run as standalone programs and are documented."""

import subprocess
import sys
from pathlib import Path

import pytest

from quorate.node.config import load
from tests.live.processes import LiveCluster

ROOT = Path(__file__).resolve().parents[3]


def test_guide_cluster_file_defines_one_peer_whose_data_directory_is_git_ignored() -> None:
    config = load(ROOT / "examples" / "guide" / "cluster.yaml")
    (peer,) = config.peers
    assert peer.id == "a"
    assert Path(peer.data).resolve() == ROOT / "var" / "guide"


@pytest.mark.slow
def test_example_runs_with_embedded_peer(tmp_path: Path) -> None:
    file = LiveCluster(tmp_path, "a").file
    run = [sys.executable, "-m", "examples.guide.configs", str(file), "a"]
    output = subprocess.run(run, cwd=ROOT, capture_output=True, text=True, timeout=60, check=True).stdout
    printed = [line for line in output.splitlines() if not line.startswith("20")]  # Log lines start with the year.
    assert printed[:2] == ["timeouts: (600.0, 900.0, 5.0)", "retries: 3"]


def test_every_example_is_documented() -> None:
    guide = ROOT / "docs" / "guide"
    index = (guide / "index.md").read_text("utf-8")
    pages = {page.name: page.read_text("utf-8") for page in guide.glob("*.md") if page.name != "index.md"}
    assert [name for name in pages if f"({name})" not in index] == []
    for program in sorted((ROOT / "examples" / "guide").glob("[a-z]*.py")):
        assert any(f"examples/guide/{program.name}" in page for page in pages.values()), program.name
