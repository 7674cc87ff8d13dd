"""The inbox of the blob directory loses abandoned files, and keeps those of running attempts."""

import os
from pathlib import Path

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
