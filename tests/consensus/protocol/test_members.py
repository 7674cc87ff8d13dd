"""Limits on membership changes."""

from pathlib import Path

import pytest

from quorate.consensus.protocol.members import (
    MAX_VOTERS,
    ConfChange,
    ConfChangeRejection,
    apply_change,
    initial_config,
)
from quorate.node.config import ConfigError, load


def write_cluster_file(directory: Path, peers: int) -> Path:
    lines = [
        f"  - {{id: p{n}, raft: '127.0.0.1:{7000 + n}', http: '127.0.0.1:{8000 + n}', data: p{n}}}"
        for n in range(peers)
    ]
    file = directory / "cluster.yaml"
    file.write_text("\n".join(["cluster: large", "peers:", *lines]))
    return file


def test_cluster_file_and_membership_changes_allow_the_same_number_of_voters(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="expected 1 to"):
        load(write_cluster_file(tmp_path, MAX_VOTERS + 1))
    full = initial_config({peer.id: "disk" for peer in load(write_cluster_file(tmp_path, MAX_VOTERS)).peers}).members
    assert isinstance(apply_change(full, ConfChange("extra", "voter")), ConfChangeRejection)
    smaller = apply_change(full, ConfChange("p0", None))
    assert isinstance(smaller, dict)
    assert isinstance(apply_change(smaller, ConfChange("extra", "voter")), dict)
