"""Identify the revision of the simulated code, so that soak results can be attributed to it.

Commits that change only documentation, tests or soak results do not change the revision.
"""

import subprocess
from importlib.metadata import version
from pathlib import Path
from zlib import crc32

SIMULATED_PATHS = ("scheduling", "consensus", "netsim", "pyproject.toml", ":!*.md")
"""The Git paths whose changes affect simulations. `pyproject.toml` is included because it pins PySyncObj."""
REPO_ROOT = Path(__file__).resolve().parents[3]


def code_revision(root: Path = REPO_ROOT) -> str:
    """Return the abbreviated commit hash, followed by `+<checksum>` if there are uncommitted changes.

    Returns the package version if `root` is not a Git checkout or Git fails.
    """
    if not (root / ".git").exists():
        return version("quorate")
    try:
        commit = _git(root, "log", "-1", "--format=%h", "--abbrev=12")
        new = _git(root, "ls-files", "--others", "--exclude-standard").splitlines()
        changes = _git(root, "diff", "HEAD").encode() + b"".join(
            name.encode() + (root / name).read_bytes() for name in new
        )
    except (OSError, subprocess.CalledProcessError):
        return version("quorate")
    return f"{commit}+{crc32(changes):08x}" if changes else commit


def _git(root: Path, *args: str) -> str:
    result = subprocess.run(
        ["git", *args, "--", *SIMULATED_PATHS], cwd=root, capture_output=True, text=True, check=True
    )
    return result.stdout.strip()
