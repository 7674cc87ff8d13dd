"""A private file replaces only a regular file, or a symbolic link to one."""

import os
from pathlib import Path

import pytest

from quorate.cli import main
from quorate.node.system.private_files import write_file


def test_pipe_is_not_replaced(tmp_path: Path) -> None:
    os.mkfifo(pipe := tmp_path / "pipe")
    with pytest.raises(OSError, match="expected a regular file"):
        write_file(pipe, b"backup")
    assert pipe.is_fifo()


@pytest.mark.parametrize("target", [os.devnull, "/dev/stdout"])
@pytest.mark.usefixtures("capfd")  # This redirects the standard output to a regular file.
def test_link_to_a_device_or_the_standard_output_is_not_replaced(tmp_path: Path, target: str) -> None:
    (link := tmp_path / "link").symlink_to(target)
    with pytest.raises(OSError, match="expected a regular file"):
        write_file(link, b"backup")
    assert link.is_symlink()


def test_backup_is_not_saved_in_a_file_that_is_named_with_a_dash(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--endpoints", "127.0.0.1:1", "snapshot", "save", "-"]) == 1
    assert "cannot be the standard output" in capsys.readouterr().err
