"""Check that the release checklist matches its script, and that the script notices an unfinished release."""

import re
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from tests.release import checklist
from tests.release.environments import PROJECT, PYTHONS, ROOT, CheckError, read_pins, run


def test_script_checks_every_item_of_the_documented_checklist() -> None:
    section = (ROOT / "docs/releasing.md").read_text("utf-8").partition("## Checklist")[2].partition("\n## ")[0]
    checked = [check.__doc__ for check in (*checklist.CHECKS, checklist.check_tag)]
    assert re.findall(r"^- (.*)", section, re.MULTILINE) == checked


@pytest.mark.parametrize(
    ("check", "problem"),
    [
        (checklist.check_changelog, "the newest release"),
        (checklist.check_images, "image version 0.0.9"),
        (checklist.check_formats, "fixtures are missing"),
        (partial(checklist.check_tag, "v0.0.9"), "the tag is v0.0.9"),
        (partial(checklist.check_tag, f"v{checklist.VERSION}"), "unreleased changes"),
    ],
)
def test_files_of_an_earlier_release_fail(tmp_path: Path, check: Callable[[Path], None], problem: str) -> None:
    (tmp_path / "CHANGELOG.md").write_text("# Changelog\n\n## Unreleased\n\n## 0.0.9 (2026-01-01)\n")
    (tmp_path / "deploy").mkdir()
    (tmp_path / "deploy/compose.yaml").write_text("image: quorate:0.0.9\n")
    with pytest.raises(CheckError, match=problem):
        check(tmp_path)


@pytest.mark.parametrize("headings", ["## {} (unreleased)", "## Unreleased\n\n## {} (2026-01-01)"])
def test_unreleased_changes_pass_only_without_a_tag(tmp_path: Path, headings: str) -> None:
    (tmp_path / "CHANGELOG.md").write_text(f"# Changelog\n\n{headings.format(checklist.VERSION)}\n")
    checklist.check_changelog(tmp_path)
    with pytest.raises(CheckError, match="unreleased changes"):
        checklist.check_tag(f"v{checklist.VERSION}", tmp_path)


def test_dated_and_committed_changelog_passes_with_a_tag(tmp_path: Path) -> None:
    (tmp_path / "CHANGELOG.md").write_text(f"# Changelog\n\n## {checklist.VERSION} (2026-01-01)\n")
    run("git", "init", cwd=tmp_path)
    run("git", "add", ".", cwd=tmp_path)
    run("git", "-c", "user.name=Test", "-c", "user.email=test@example.com", "commit", "-m", "Release", cwd=tmp_path)
    checklist.check_changelog(tmp_path)
    checklist.check_tag(f"v{checklist.VERSION}", tmp_path)


def test_repository_changelog_passes_without_a_tag() -> None:
    checklist.check_changelog()


def test_supported_pythons_are_declared_documented_and_pinned() -> None:
    assert PROJECT["requires-python"] == f">={PYTHONS[0]}"
    assert f"CPython {PYTHONS[0]} to {PYTHONS[-1]}" in (ROOT / "docs/reference/compatibility.md").read_text("utf-8")
    assert re.findall(r"python=(3\.\d+)", " ".join(read_pins("conda-packages.txt"))) == PYTHONS
