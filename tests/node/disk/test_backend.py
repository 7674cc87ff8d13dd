"""Storage backends provided by plugins."""

from pathlib import Path

import pytest

import quorate
from quorate.node.config import ConfigError
from tests.live.processes import LiveCluster

PACKAGE = """
from quorate.node.disk.directory import DirectoryDisk

def elsewhere(directory, loop, on_flushed, on_failed):
    return DirectoryDisk(directory / "own", loop, on_flushed, on_failed)
"""


@pytest.fixture
def single_peer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> LiveCluster:
    """Provide a single-peer cluster with a storage plugin installed."""
    packages = tmp_path / "packages"
    info = packages / "shop_storage-1.0.dist-info"
    info.mkdir(parents=True)
    (packages / "shop_storage.py").write_text(PACKAGE)
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: shop-storage\nVersion: 1.0\n")
    (info / "entry_points.txt").write_text("[quorate.storages]\nelsewhere = shop_storage:elsewhere\n")
    monkeypatch.syspath_prepend(str(packages))
    return LiveCluster(tmp_path, "a")


def test_storage_plugin_persists_wal_across_restart(single_peer: LiveCluster) -> None:
    single_peer.file.write_text(single_peer.file.read_text() + "\nstorage: elsewhere\n")
    with quorate.Peer(single_peer.file, "a") as peer, quorate.Client([peer.url]) as client:
        held = client.options(held=True).submit("builtin.noop").id
    wal_directories = [path.parent.name for path in single_peer.file.parent.rglob("wal-*")]
    assert set(wal_directories) == {"own"}
    with quorate.Peer(single_peer.file, "a") as peer, quorate.Client([peer.url]) as client:
        assert client.task(held).info().state is quorate.State.HELD


def test_unknown_storage_plugin_is_rejected(single_peer: LiveCluster) -> None:
    single_peer.file.write_text(single_peer.file.read_text() + "\nstorage: nowhere\n")
    with pytest.raises(ConfigError, match="installed: elsewhere"), quorate.Peer(single_peer.file, "a"):
        pass
