"""The identity of a build depends on the installed modules and on nothing else."""

import shutil
import zipfile
from pathlib import Path

import pytest

from quorate.node.system.build import digest_modules


@pytest.fixture
def package(tmp_path: Path) -> Path:
    directory = tmp_path / "package"
    (directory / "rules").mkdir(parents=True)
    (directory / "rules/signals.py").write_bytes(b"LIMIT = 5\n")
    return directory


def test_digest_changes_with_the_contents_and_the_name_of_a_module(package: Path) -> None:
    module, original = package / "rules/signals.py", digest_modules(package)
    module.write_bytes(b"LIMIT = 3\n")
    edited = digest_modules(package)
    module.rename(package / "signals.py")
    assert len({original, edited, digest_modules(package)}) == 3


def test_digest_ignores_bytecode_documents_and_line_endings(package: Path) -> None:
    original = digest_modules(package)
    (package / "__pycache__").mkdir()
    (package / "__pycache__/signals.cpython-311.pyc").write_bytes(b"bytecode")
    (package / "share").mkdir()
    (package / "share/example.py").write_text("import quorate\n")
    (package / "DESIGN.md").write_text("# Design\n")
    (package / "rules/signals.py").write_bytes(b"LIMIT = 5\r\n")
    assert digest_modules(package) == original


def test_digest_is_equal_for_a_directory_a_checkout_with_links_and_an_archive(package: Path, tmp_path: Path) -> None:
    checkout = tmp_path / "checkout"
    checkout.mkdir()
    (checkout / "rules").symlink_to(package / "rules")
    with zipfile.ZipFile(shutil.make_archive(str(tmp_path / "wheel"), "zip", package)) as archive:
        assert digest_modules(zipfile.Path(archive)) == digest_modules(checkout) == digest_modules(package)
