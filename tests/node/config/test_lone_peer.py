"""The options of a lone peer, and the rules for peers without addresses."""

from pathlib import Path

import pytest

from quorate.node.config import ConfigError, load, lone_peer

LONE = "cluster: web\npeers:\n  - {id: a, data: data}\n"


def test_options_set_keys_of_the_cluster_and_of_the_peer(tmp_path: Path) -> None:
    settings = {"workers.max": "4", "host_names": "[tasks.example]", "resources.licences": "2"}
    config = lone_peer.configure(tmp_path, ["shop"], settings, http="127.0.0.1:8101")
    (peer,) = config.peers
    assert (config.workers.max, config.host_names, peer.resources) == (4, ("tasks.example",), {"licences": 2})
    assert (str(peer.http), peer.raft) == ("127.0.0.1:8101", None)
    assert config.http_requires_auth
    assert config.warnings == ()


@pytest.mark.parametrize("host", ["0.0.0.0", "[::]", "192.0.2.1"])
def test_port_beyond_loopback_needs_insecure_and_still_requires_a_token(tmp_path: Path, host: str) -> None:
    with pytest.raises(ConfigError, match=r"non-loopback .*--set insecure=true"):
        lone_peer.configure(tmp_path, http=f"{host}:8101")
    config = lone_peer.configure(tmp_path, settings={"insecure": "true"}, http=f"{host}:8101")
    (peer,), (warning,) = config.peers, config.warnings
    assert peer.http is not None
    assert str(peer.bind_address(peer.http)) == f"{host}:8101"
    assert config.http_requires_auth
    assert "unencrypted" in str(warning)


@pytest.mark.parametrize(
    ("key", "value", "message"),
    [
        ("workers.mxa", "4", "workers.mxa: unknown key .* did you mean `max`"),
        ("workers.max", "many", "workers.max: got 'many'"),
        ("workers.max", "[", "workers.max: invalid YAML"),
        ("cluster.name", "x", "`cluster` is not a section"),
        ("modules", "[shop]", "use --module"),
        ("peers", "[]", "a lone peer does not have this setting"),
    ],
)
def test_invalid_setting_is_named(tmp_path: Path, key: str, value: str, message: str) -> None:
    with pytest.raises(ConfigError, match=f"^command line: .*{message}"):
        lone_peer.configure(tmp_path, settings={key: value})


def test_empty_tokens_setting_does_not_open_the_port(tmp_path: Path) -> None:
    assert lone_peer.configure(tmp_path, settings={"tokens": ""}, http="127.0.0.1:8101").http_requires_auth


def test_recorded_options_follow_a_moved_directory(tmp_path: Path) -> None:
    lone_peer.record(lone_peer.configure(tmp_path / "old", ["shop"], {"workers.max": "4"}))
    moved = (tmp_path / "old").rename(tmp_path / "new")
    assert lone_peer.load_file_or_directory(moved) == lone_peer.configure(moved, ["shop"], {"workers.max": "4"})


@pytest.mark.parametrize(
    ("more", "is_unattended"), [("", True), ("feature_level: manual", False), ("storage: plugin", False)]
)
def test_lone_peer_raises_its_level_only_if_it_keeps_a_copy(tmp_path: Path, more: str, is_unattended: bool) -> None:
    (tmp_path / "cluster.yaml").write_text(LONE + more)
    config = load(tmp_path / "cluster.yaml")
    assert (config.raises_level, config.upgrades_unattended, config.warnings) == (is_unattended, is_unattended, ())


@pytest.mark.parametrize(
    ("text", "keys"),
    [
        (LONE + "  - {id: b, data: b, raft: 'localhost:1', http: 'localhost:2'}", ["raft", "http"]),
        (LONE.replace("}", ", raft: 'localhost:1'}"), ["http"]),
        (LONE.replace("}", ", http: 'localhost:1', bind: 0.0.0.0}"), ["bind"]),
    ],
    ids=["member without addresses", "member without a port", "open port on all interfaces"],
)
def test_exceptions_for_a_lone_peer_do_not_apply_to_others(tmp_path: Path, text: str, keys: list[str]) -> None:
    (tmp_path / "cluster.yaml").write_text(text)
    with pytest.raises(ConfigError) as raised:
        load(tmp_path / "cluster.yaml")
    assert [problem.key for problem in raised.value.problems] == [f"peers[0].{key}" for key in keys]
