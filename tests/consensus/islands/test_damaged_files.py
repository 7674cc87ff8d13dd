"""A peer keeps what it cannot read until an operator deletes it."""

import pytest

from quorate.consensus.admin import erasure
from quorate.consensus.islands import outbox
from quorate.consensus.protocol.commands import StartErasure
from quorate.consensus.storage.files import encode_checked, write_atomically
from quorate.conversion.blobs import identify, pack
from quorate.conversion.plain import encode_json
from tests.mutation.scenarios.harness import ScenarioCluster


def restart_with_file(name: str, data: bytes) -> ScenarioCluster:
    cluster = ScenarioCluster(1, peers=1)
    cluster.peer("a").raft.write_durably(write_atomically(name, data), lambda: None)
    cluster.run(0.5)
    cluster.world.kill("a")
    cluster.world.start("a")
    cluster.run(3.0)
    return cluster


def test_large_values_of_a_corrupt_outbox_entry_are_needed_until_it_is_deleted() -> None:
    blob = identify("default", b"value")
    arguments = encode_json(pack([bytes(1_000_000)], lambda _data: blob, is_arguments=True))
    peer = restart_with_file("outbox-000000000001", encode_checked(outbox.MAGIC, [arguments]) + b"damage").peer("a")
    assert peer.outbox.entries[1].state == "unreadable"
    assert peer.blobs.offline_blobs() == {blob}
    assert peer.outbox.delete(1)
    assert not peer.blobs.offline_blobs()


def test_corrupt_offline_results_are_kept_even_by_an_erasure() -> None:
    name = "island-000000000000001-00000"
    cluster = restart_with_file(name, b"not a record")
    peer, disk = cluster.peer("a"), cluster.world.hosts["a"].disk
    cluster.run(3.0)
    assert disk.read(f"damaged-{name}") == b"not a record"
    peer.propose(StartErasure(), peer.now() + 5, lambda _outcome, _index: None)
    cluster.run(5.0)
    assert [each for each in disk.names() if name in each] == [f"damaged-{name}"]


def test_peers_take_turns_behind_one_whose_erasure_waits_for_the_operator(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(erasure, "TURN_WAIT_S", 3.0)
    cluster, started = ScenarioCluster(1), list[str]()
    for name in cluster.ids:
        monkeypatch.setattr(
            cluster.peer(name).eraser, "erase_other_files", lambda _done, name=name: started.append(name)
        )
    peer = cluster.peer("a")
    peer.propose(StartErasure(), peer.now() + 5, lambda _outcome, _index: None)
    for expected in ("a", "ab", "abc"):
        cluster.run(2.5)
        assert "".join(started) == expected


def test_peers_take_turns_after_a_long_wait_for_a_handler(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(erasure, "TURN_WAIT_S", 3.0)
    cluster, started = ScenarioCluster(1), list[str]()
    for name in cluster.ids:
        eraser = cluster.peer(name).eraser
        monkeypatch.setattr(eraser, "erase_other_files", lambda _done, name=name: started.append(name))
        monkeypatch.setattr(eraser, "_await_handlers", lambda end=cluster.world.now + 10.0: cluster.world.now >= end)
    peer = cluster.peer("a")
    peer.propose(StartErasure(), peer.now() + 5, lambda _outcome, _index: None)
    cluster.run(12.5)
    assert started == ["a"]
