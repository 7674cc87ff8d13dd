"""Tests of identifying the source code revision, which is recorded with the results of soak tests."""

import shutil
import subprocess
from importlib.metadata import version
from pathlib import Path

import pytest

from tests.netsim.soak.revision import code_revision

pytestmark = pytest.mark.skipif(shutil.which("git") is None, reason="git is not installed")
GIT = ("git", "-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false")


def committed(root: Path, name: str) -> str:
    (root / name).parent.mkdir(parents=True, exist_ok=True)
    (root / name).touch()
    for args in (("init",), ("add", name), ("commit", "-m", name)):
        subprocess.run([*GIT, *args], cwd=root, check=True, capture_output=True)
    return code_revision(root)


def test_code_revision_changes_only_when_code_under_simulation_changes(tmp_path: Path) -> None:
    first = committed(tmp_path, "consensus/peer.py")
    assert committed(tmp_path, "docs/soak.json") == committed(tmp_path, "consensus/DESIGN.md") == first
    (tmp_path / "consensus/new.py").touch()
    changed = code_revision(tmp_path)
    assert changed.startswith(f"{first}+")
    (tmp_path / "consensus/peer.py").write_text("changed")
    assert code_revision(tmp_path) != changed
    assert not committed(tmp_path, "consensus/new.py").startswith(first)


def test_installed_package_does_not_take_revision_from_enclosing_git_repository(tmp_path: Path) -> None:
    committed(tmp_path, "site-packages/quorate/consensus/peer.py")
    assert code_revision(tmp_path / "site-packages/quorate") == version("quorate")


def test_revision_falls_back_to_package_version_without_git(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    committed(tmp_path, "consensus/peer.py")
    monkeypatch.setenv("PATH", str(tmp_path))
    assert code_revision(tmp_path) == version("quorate")
