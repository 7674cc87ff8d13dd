"""Seeds count for the code they were played on."""

import shutil
import subprocess
from importlib.metadata import version
from pathlib import Path

import pytest

from quorate.netsim.runner.revision import code_revision

pytestmark = pytest.mark.skipif(shutil.which("git") is None, reason="git is not installed")
GIT = ("git", "-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false")


def committed(top: Path, name: str) -> str:
    (top / name).parent.mkdir(parents=True, exist_ok=True)
    (top / name).touch()
    for words in (("init",), ("add", name), ("commit", "-m", name)):
        subprocess.run([*GIT, *words], cwd=top, check=True, capture_output=True)
    return code_revision(top)


def test_only_a_change_to_what_is_simulated_begins_a_new_count(tmp_path: Path) -> None:
    first = committed(tmp_path, "consensus/peer.py")
    assert committed(tmp_path, "docs/soak.json") == committed(tmp_path, "consensus/DESIGN.md") == first
    (tmp_path / "consensus/new.py").touch()
    changed = code_revision(tmp_path)
    assert changed.startswith(f"{first}+")
    (tmp_path / "consensus/peer.py").write_text("mended")
    assert code_revision(tmp_path) != changed
    assert not committed(tmp_path, "consensus/new.py").startswith(first)


def test_the_repository_that_it_is_installed_in_is_not_ours(tmp_path: Path) -> None:
    committed(tmp_path, "site-packages/quorate/consensus/peer.py")
    assert code_revision(tmp_path / "site-packages/quorate") == version("quorate")


def test_without_git_it_is_the_version(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    committed(tmp_path, "consensus/peer.py")
    monkeypatch.setenv("PATH", str(tmp_path))
    assert code_revision(tmp_path) == version("quorate")
