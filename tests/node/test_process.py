"""Startup errors of a standalone peer."""

import sys
from pathlib import Path

import pytest

from quorate.node.config import load
from quorate.node.process import StartupError, run


def test_missing_module_error_shows_cluster_file_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A peer that joins a cluster generates its cluster file outside the working directory.

    The error must show that file's path, so that the user can find it and correct the module list.
    """
    monkeypatch.setattr(sys, "path", [*sys.path])
    file = tmp_path / "cluster.yaml"
    peer = "{id: a, raft: '127.0.0.1:7101', http: '127.0.0.1:8101', data: data}"
    file.write_text(f"cluster: t\npeers: [{peer}]\nmodules: [no_such_module]\n")
    with pytest.raises(StartupError, match="no_such_module") as raised:
        run(load(file, "a"), "a")
    assert str(file) in raised.value.hint
    assert not (tmp_path / "data").exists()
