"""Serialization of a configuration as a cluster file."""

from pathlib import Path

from msgspec.structs import replace

from quorate.node.config import Address, PeerConfig, load
from quorate.node.config.loader import dump_config
from quorate.node.config.source import ConfigSource
from tests.live.processes import ROOT


def test_dump_config_round_trips_ambiguous_yaml_strings(tmp_path: Path) -> None:
    config = load(ROOT / "cluster.example.yaml")
    labels = {"rack": "1e5", "on": "yes", "no": "null", "port": "0o17", "text": 'a "b": #c\n- é'}
    extra_peer = PeerConfig("no", ROOT / "data", Address("::1", 7109), Address("true", 8109), labels=labels)
    config = replace(config, peers=(*config.peers, extra_peer), insecure=True)
    file = tmp_path / "cluster.yaml"
    file.write_text(dump_config(config), encoding="utf-8")
    assert replace(load(file), source=ConfigSource(), warnings=()) == replace(
        config, source=ConfigSource(), warnings=()
    )
