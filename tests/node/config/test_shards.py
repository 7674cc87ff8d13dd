"""The cluster file assigns peers and namespaces to shards."""

from pathlib import Path

import pytest

from quorate.node.config import load
from quorate.node.config.loader import dump_config
from tests.node.config.test_loader import VALID, problems_of, write_config

SHARDS = "default_shard: office\nshards:\n  office:\n  north: {namespaces: [bakery]}\n"
SHARDED = VALID + "    shard: north\n" + SHARDS


def test_peers_form_one_raft_group_per_shard(tmp_path: Path) -> None:
    config = load(write_config(tmp_path, SHARDED))
    assert [[peer.id for peer in config.group_of(peer)] for peer in "ac"] == [["a", "b"], ["c"]]
    assert [config.group_name(peer) for peer in "ac"] == ["shop", "shop/north"]
    assert [warning.key for warning in config.warnings] == ["shards.office", "shards.north"]
    assert load(write_config(tmp_path, dump_config(config))).shard_map == config.shard_map


def test_file_without_shards_is_one_group(tmp_path: Path) -> None:
    config = load(write_config(tmp_path, VALID))
    assert (config.shard_map, config.group_of("a"), config.group_name("a")) == (None, config.peers, "shop")


def test_limit_on_peers_applies_to_each_shard(tmp_path: Path) -> None:
    peers = [
        f"  - {{id: p{n}, shard: north, raft: '127.0.0.1:{9000 + n}', http: '127.0.0.1:{9100 + n}', data: p{n}}}\n"
        for n in range(16)
    ]
    assert len(load(write_config(tmp_path, VALID + "".join(peers[:15]) + SHARDS)).peers) == 18
    assert [problem.key for problem in problems_of(tmp_path, VALID + "".join(peers) + SHARDS)] == ["shards.north"]


@pytest.mark.parametrize(
    ("text", "key", "message"),
    [
        (SHARDED.replace("default_shard: office\n", ""), "shards", "`default_shard` is missing"),
        (SHARDED.replace("default_shard: office", "default_shard: hq"), "default_shard", "unknown shard 'hq'"),
        (VALID + "    shard: north\n", "peers[2].shard", "unknown shard 'north'"),
        (VALID + SHARDS, "shards.north", "got 0 peers"),
        (
            SHARDED.replace("office:\n", "office: {namespaces: [bakery]}\n"),
            "shards.north.namespaces[0]",
            "already used",
        ),
        (SHARDED.replace("[bakery]", "[a/b]"), "shards.north.namespaces[0]", "expected 1 to 63"),
    ],
)
def test_invalid_shards_are_reported(tmp_path: Path, text: str, key: str, message: str) -> None:
    (problem,) = problems_of(tmp_path, text)
    assert problem.key == key
    assert message in problem.message
