"""Tests of the patches, the choice of the older wheel and the audit, without real peers."""

import ast
import inspect
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.live.processes import ROOT
from tests.upgrades import changes
from tests.upgrades.audit import check_executions
from tests.upgrades.wheels import PACKAGES, Patch, export_previous_release

CHANGES = [name for name, _ in inspect.getmembers(changes, inspect.isfunction) if not name.startswith("_")]


@pytest.mark.parametrize("name", CHANGES)
def test_planted_change_applies_to_the_checkout(name: str) -> None:
    for patch in getattr(changes, name)():
        ast.parse(patch.apply_to(ROOT))


@pytest.mark.parametrize("source", ["", "anchor anchor"])
def test_patch_fails_unless_its_anchor_occurs_once(tmp_path: Path, source: str) -> None:
    (tmp_path / "module.py").write_text(source)
    with pytest.raises(LookupError, match="update the patch"):
        Patch("module.py", "anchor", "").apply_to(tmp_path)


@pytest.mark.skipif(shutil.which("git") is None, reason="requires git")
def test_older_wheel_comes_from_the_latest_earlier_release_or_else_the_checkout(tmp_path: Path) -> None:
    repository = tmp_path / "repository"

    def git(*arguments: str) -> None:
        author = ["-c", "user.name=Test", "-c", "user.email=test@example.com"]
        subprocess.run(["git", *author, *arguments], cwd=repository, env={"PATH": os.environ["PATH"]}, check=True)

    for package in PACKAGES:
        (repository / package).mkdir(parents=True)
    (repository / "marker").write_text("checkout")
    export_previous_release(repository, tmp_path / "without-git")
    assert (tmp_path / "without-git/marker").read_text() == "checkout"
    git("init")
    for tag in ("v0.9.0", "v0.10.0", "v0.11.0rc1", "v0.11.0"):
        (repository / "marker").write_text(tag)
        git("add", "marker")
        git("commit", "--message", tag)
        git("tag", tag)
    export_previous_release(repository, tmp_path / "tagged")
    assert (tmp_path / "tagged/marker").read_text() == "v0.10.0"


@pytest.mark.parametrize(
    ("second_run", "receipts"),
    [
        ({}, ["first"]),
        ({}, []),
        ({}, ["second", "second"]),
        ({"task": "other"}, ["second"]),
        ({"fence": 1}, ["second"]),
    ],
    ids=["ran after its commit", "lost", "committed twice", "two tasks", "same attempt"],
)
def test_audit_rejects_lost_and_repeated_effects(second_run: dict[str, object], receipts: list[str]) -> None:
    first: dict[str, object] = {"subject": "payment", "task": "task", "fence": 1, "receipt": "first"}
    retry = first | {"fence": 2, "receipt": "second"}
    check_executions([first, retry], ["second"])
    with pytest.raises(AssertionError):
        check_executions([first, retry | second_run], receipts)
