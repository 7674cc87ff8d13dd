"""Builds wheels of Quorate and installs each in its own environment, without network access.

Invariant: a process of such an environment imports Quorate from the wheel, and never from the checkout.
"""

import os
import shutil
import subprocess
import sys
import sysconfig
import tomllib
import venv
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from tests.live.processes import ROOT

PACKAGES = ("quorate", "node", "consensus", "scheduling", "netsim")


@dataclass(frozen=True)
class Patch:
    """Replaces the only occurrence of `anchor` in a source file."""

    path: str
    anchor: str
    replacement: str

    def apply_to(self, tree: Path) -> str:
        """Return the patched text of the file."""
        source = (tree / self.path).read_text("utf-8")
        count = source.count(self.anchor)
        if count != 1:
            raise LookupError(f"{self.path} contains {self.anchor!r} {count} times instead of once; update the patch")
        return source.replace(self.anchor, self.replacement)


@dataclass(frozen=True)
class Release:
    """An installed wheel."""

    version: str
    python: Path

    def command(self, *arguments: str) -> list[str]:
        return [str(self.python), "-m", "quorate.cli", *arguments]


def clean_environment() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "QUORATE"))}


def read_version(tree: Path) -> str:
    return str(tomllib.loads((tree / "pyproject.toml").read_text("utf-8"))["project"]["version"])


def next_version(steps: int = 1) -> str:
    """Return a minor version after that of the previous release, or of the checkout if there is no release."""
    tag = find_release_tag(ROOT)
    major, minor, *_ = (read_version(ROOT) if tag is None else tag[1:]).split(".")
    return f"{major}.{int(minor) + steps}.0"


def find_release_tag(repository: Path) -> str | None:
    """Return the latest release tag before the current commit, or None if there is no such tag or no git history."""
    if shutil.which("git") is None or not (repository / ".git").exists():
        return None
    command = [
        "git",
        "tag",
        "--list",
        "v[0-9]*",
        "--merged",
        "HEAD",
        "--no-contains",
        "HEAD",
        "--sort=-version:refname",
    ]
    tags = subprocess.run(command, cwd=repository, capture_output=True, text=True, check=False).stdout.split()
    return next((tag for tag in tags if tag[1:].replace(".", "").isdigit()), None)


def export_previous_release(repository: Path, tree: Path) -> None:
    """Write the sources of the latest release to a new directory, or those of the checkout if there is no release."""
    tag = find_release_tag(repository)
    if tag is None:
        _copy_sources(repository, tree)
        return
    tree.mkdir()
    archive = subprocess.run(["git", "archive", tag], cwd=repository, capture_output=True, check=True).stdout
    subprocess.run(["tar", "-x"], cwd=tree, input=archive, check=True)


def build_previous_release(directory: Path) -> Release:
    export_previous_release(ROOT, directory / "source")
    return _install(directory / "source", directory / "environment")


def build_checkout(directory: Path, version: str, patches: Iterable[Patch]) -> Release:
    """Build and install a patched copy of the checkout."""
    tree = directory / "source"
    _copy_sources(ROOT, tree)
    set_version = Patch("pyproject.toml", f'\nversion = "{read_version(tree)}"', f'\nversion = "{version}"')
    for patch in (set_version, *patches):
        (tree / patch.path).write_text(patch.apply_to(tree), "utf-8")
    return _install(tree, directory / "environment")


def _copy_sources(repository: Path, tree: Path) -> None:
    for package in PACKAGES:
        shutil.copytree(repository / package, tree / package, symlinks=True, ignore=shutil.ignore_patterns("*.pyc"))
    for path in repository.glob("[!.]*"):
        if path.is_file():
            shutil.copy(path, tree)


def _install(tree: Path, home: Path) -> Release:
    """Install the wheel of a source tree in a new environment that borrows this environment's dependencies."""
    _run([sys.executable, "-m", "hatchling", "build", "--target", "wheel"], tree)
    (wheel,) = tree.glob("dist/*.whl")
    venv.create(home, with_pip=False, symlinks=True)
    (site_packages,) = home.glob("lib/python3*/site-packages")
    shutil.unpack_archive(wheel, site_packages, "zip")
    # Python does not process nested .pth files, so the editable installation of the checkout stays invisible.
    borrowed = {sysconfig.get_path("purelib"), sysconfig.get_path("platlib")}
    (site_packages / "borrowed.pth").write_text("\n".join(sorted(borrowed)))
    python = home / "bin" / "python"
    _run([str(python), "-c", "import quorate, sys; assert quorate.__file__.startswith(sys.prefix)"], home)
    return Release(read_version(tree), python)


def _run(command: list[str], directory: Path) -> None:
    ran = subprocess.run(command, cwd=directory, env=clean_environment(), capture_output=True, text=True, check=False)
    assert ran.returncode == 0, f"{command} failed:\n{ran.stdout}\n{ran.stderr}"
