"""Which code a seed was played on.

Law: it is named by the last commit that changed what is simulated. A commit to documents, tests or the table of the
soak itself begins no new count, and the repository of somebody who has installed Quorate is never taken for ours.
"""

import subprocess
from importlib.metadata import version
from pathlib import Path
from zlib import crc32

SIMULATED_PATHS = ("scheduling", "consensus", "netsim", "pyproject.toml", ":!*.md")
"""As git names paths. `pyproject.toml` says which PySyncObj."""
REPO_ROOT = Path(__file__).resolve().parents[2]


def code_revision(top: Path = REPO_ROOT) -> str:
    """Twelve digits, and after a `+` a checksum of what has changed since; the version of the package where `top`
    is no checkout, or git cannot tell.
    """
    if not (top / ".git").exists():
        return version("quorate")
    try:
        commit = _git(top, "log", "-1", "--format=%h", "--abbrev=12")
        new = _git(top, "ls-files", "--others", "--exclude-standard").splitlines()
        changes = _git(top, "diff", "HEAD").encode() + b"".join(
            name.encode() + (top / name).read_bytes() for name in new
        )
    except (OSError, subprocess.CalledProcessError):
        return version("quorate")
    return f"{commit}+{crc32(changes):08x}" if changes else commit


def _git(top: Path, *words: str) -> str:
    told = subprocess.run(["git", *words, "--", *SIMULATED_PATHS], cwd=top, capture_output=True, text=True, check=True)
    return told.stdout.strip()
