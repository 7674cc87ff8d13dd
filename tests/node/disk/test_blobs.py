"""The blob directory deletes abandoned files and handles damaged ones."""

import errno
import os
import shutil
from collections.abc import Callable
from pathlib import Path
from unittest.mock import patch

import pytest

from quorate.node.disk.blobs import ABANDONED_S, INBOX_NAME, AttemptFiles, BlobDirectory


def test_long_attempt_keeps_only_its_own_files(tmp_path: Path) -> None:
    directory, inbox = BlobDirectory(tmp_path), tmp_path / INBOX_NAME
    directory.prepare()
    running = AttemptFiles(directory, "running")
    staged = running.write("default", b"staged")
    AttemptFiles(directory, "killed").write("default", b"lost with its worker")
    directory.write("default", b"unused upload")
    for path in inbox.iterdir():
        os.utime(path, (0, 0))
    recent = directory.write("default", b"recent upload")

    directory.clear_inbox(ABANDONED_S, ["running", "another"])
    running.close()

    assert {path.name for path in inbox.iterdir()} == {staged, recent}


DAMAGE: dict[str, Callable[[Path], object]] = {
    "corrupted": lambda path: path.write_bytes(b"VALUE"),
    "truncated": lambda path: path.write_bytes(b"val"),
    "deleted": lambda _path: None,
    "unreadable": lambda path: path.symlink_to(path.name),
    "directory": Path.mkdir,
    "all deleted": lambda path: shutil.rmtree(path.parent),
}
"""What takes the place of a file."""


def store_value(tmp_path: Path) -> tuple[BlobDirectory, str]:
    directory = BlobDirectory(tmp_path / "blobs")
    directory.prepare()
    blob = directory.write("default", b"value")
    assert directory.adopt(blob)
    return directory, blob


@pytest.mark.parametrize("damage", DAMAGE)
def test_damaged_file_is_detected_and_can_be_replaced(tmp_path: Path, damage: str) -> None:
    directory, blob = store_value(tmp_path)
    (directory.path / blob).unlink()
    DAMAGE[damage](directory.path / blob)
    assert not directory.verify(blob)
    directory.set_aside(blob)
    assert not directory.recover(blob)
    assert directory.names() == []

    assert directory.receive(blob, 0, b"value")
    directory.remove_damaged(blob)
    assert directory.verify(blob)
    assert directory.list_damaged() == []


@pytest.mark.parametrize("code", [errno.EIO, errno.EACCES])
def test_temporary_read_error_does_not_destroy_the_file(tmp_path: Path, code: int) -> None:
    directory, blob = store_value(tmp_path)
    with patch.object(Path, "open", side_effect=OSError(code, "unreadable")):
        assert not directory.verify(blob)
    directory.set_aside(blob)
    assert directory.list_damaged() == [blob]
    assert directory.recover(blob)
    assert directory.read(blob) == b"value"


def test_lack_of_file_descriptors_is_not_mistaken_for_damage(tmp_path: Path) -> None:
    directory, blob = store_value(tmp_path)
    shortage = OSError(errno.EMFILE, "too many open files")
    with patch.object(Path, "open", side_effect=shortage), pytest.raises(OSError, match="too many"):
        directory.verify(blob)


def test_scrub_position_survives_a_restart(tmp_path: Path) -> None:
    directory, blob = store_value(tmp_path)
    assert directory.load_scrub_position() == ""
    directory.save_scrub_position(blob)
    restarted = BlobDirectory(directory.path)
    restarted.prepare()
    assert restarted.load_scrub_position() == blob
