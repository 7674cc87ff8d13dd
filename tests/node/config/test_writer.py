"""What is written is read as the same configuration."""

from pathlib import Path

from msgspec.structs import replace

from quorate.node.config import Address, PeerConfig, load
from quorate.node.config.source import ConfigSource
from quorate.node.config.writer import dump_config
from tests.live.processes import ROOT


def test_a_written_cluster_file_is_the_one_that_was_read(tmp_path: Path) -> None:
    """Whatever the words in it mean to YAML."""
    config = load(ROOT / "cluster.example.yaml")
    words = {"rack": "1e5", "on": "yes", "no": "null", "port": "0o17", "text": 'a "b": #c\n- é'}
    more = PeerConfig("no", Address("::1", 7109), Address("true", 8109), ROOT / "data", labels=words)
    config = replace(config, peers=(*config.peers, more), insecure=True)
    file = tmp_path / "cluster.yaml"
    file.write_text(dump_config(config), encoding="utf-8")
    assert replace(load(file), source=ConfigSource(), warnings=()) == replace(
        config, source=ConfigSource(), warnings=()
    )
