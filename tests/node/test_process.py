"""A peer that cannot start says what to mend, and where."""

import sys
from pathlib import Path

import pytest

from quorate.node.config import load
from quorate.node.process import StartupError, run


def test_a_module_that_is_not_there_is_told_with_the_folder_it_belongs_into(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Who has just joined has a cluster file of his own, in another folder than where the command was given."""
    monkeypatch.setattr(sys, "path", [*sys.path])
    file = tmp_path / "cluster.yaml"
    peer = "{id: a, raft: '127.0.0.1:7101', http: '127.0.0.1:8101', data: data}"
    file.write_text(f"cluster: t\npeers: [{peer}]\nmodules: [no_such_module]\n")
    with pytest.raises(StartupError, match="no_such_module") as refused:
        run(load(file, "a"), "a")
    assert str(file) in refused.value.hint
    assert not (tmp_path / "data").exists()
