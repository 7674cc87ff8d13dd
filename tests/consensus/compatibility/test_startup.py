"""A peer verifies its data directory before it opens it. `tests/mutation/scenarios/builds.py` has further cases."""

from collections.abc import Callable
from typing import Any
from zlib import crc32

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from quorate.consensus.compatibility import schemas, startup
from quorate.consensus.compatibility.startup import IncompatibleDataDirError, verify_data_dir
from quorate.consensus.fsm import dispatch
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import TaskTable
from quorate.consensus.islands import offline_log, outbox
from quorate.consensus.protocol.commands import Cancel, Submit
from quorate.consensus.protocol.levels import OLDEST
from quorate.consensus.raft.core.log import REGULAR
from quorate.consensus.replica.digests import DigestRecorder, ReplayError, compare_digests
from quorate.consensus.storage.files import encode_checked, write_atomically
from quorate.netsim.world.world import World
from tests.consensus.fsm.harness import LogHarness, id_of
from tests.mutation.scenarios.harness import ScenarioCluster


@pytest.fixture
def cluster() -> ScenarioCluster:
    cluster = ScenarioCluster(1, peers=1)
    cluster.write("a", 3)
    cluster.run(0.5)
    return cluster


def verify(world: World, peer: str = "a", *, is_recovery: bool = False, **settings: Any) -> None:
    verify_data_dir(world.hosts[peer].disk, replace(world.settings_of(peer), **settings), is_recovery=is_recovery)


def change_rule(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(dispatch.APPLY, Submit, lambda _store, _command: None)


def change_schema(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(schemas, "fingerprint_schemas", lambda: {OLDEST: {"commands": "other"}})


def drop_events(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Store, "end_entry", lambda store: store.output.events.clear())


def purge_history_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Store, "end_entry", lambda store: store.output.purged.append(1))


def break_rule(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(dispatch.APPLY, Submit)


def take_snapshot(cluster: ScenarioCluster) -> None:
    cluster.peer("a").raft.compaction.request_snapshot()
    cluster.run(1.0)


@pytest.mark.parametrize("plant", [change_rule, change_schema, drop_events, purge_history_rows, break_rule])
def test_error_names_the_index_and_both_builds(
    cluster: ScenarioCluster, monkeypatch: pytest.MonkeyPatch, plant: Callable[[pytest.MonkeyPatch], None]
) -> None:
    verify(cluster.world, build="1.0+new")
    plant(monkeypatch)
    with pytest.raises(IncompatibleDataDirError, match=r"1\.0\+new .* log index \d+.* written by") as raised:
        verify(cluster.world, build="1.0+new")
    assert f"written by Quorate {cluster.peer('a').settings.build}." in str(raised.value)


def test_large_log_is_replayed_twice_only_after_a_change(
    cluster: ScenarioCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(startup, "ALWAYS_REPLAYED_BYTES", 0)
    change_rule(monkeypatch)
    with pytest.raises(IncompatibleDataDirError):
        verify(cluster.world, build="1.0+new")
    with pytest.raises(IncompatibleDataDirError):
        verify(cluster.world, runtime="Python 4")
    cluster.world.kill("a")
    cluster.world.start("a")
    with pytest.raises(ReplayError, match="different state"):
        cluster.run(1.0)


def test_snapshot_lets_another_build_continue_from_the_state(
    cluster: ScenarioCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    take_snapshot(cluster)
    change_rule(monkeypatch)
    verify(cluster.world, build="1.0+new")
    monkeypatch.undo()
    cluster.write("a")
    cluster.run(0.5)
    change_rule(monkeypatch)
    with pytest.raises(IncompatibleDataDirError, match="different state"):
        verify(cluster.world, build="1.0+new")


def test_snapshot_that_loads_to_another_state_is_rejected(
    cluster: ScenarioCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    take_snapshot(cluster)
    put = TaskTable.put
    monkeypatch.setattr(TaskTable, "put", lambda table, task: put(table, replace(task, args=b"[]")))
    with pytest.raises(IncompatibleDataDirError, match="cannot load the snapshot at log index"):
        verify(cluster.world, build="1.0+new")


def test_different_outcome_is_detected_after_the_states_have_converged() -> None:
    digests = []
    for first in (1, 2):
        log, recorder = LogHarness(), DigestRecorder(0)
        for number in (first, 3):
            recorder.on_applied(log.machine, log.entry([log.op(Cancel(id_of(number), "absent"))]))
        digests.append(recorder.take(log.machine))
    with pytest.raises(ReplayError, match="different replies, events or task history at log index 1 to 2"):
        compare_digests(*digests)


def test_directory_of_a_peer_that_never_joined_accepts_other_schemas(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(1, 3)
    world.start("a")
    world.run(0.5)
    assert "identity" in world.hosts["a"].disk.names()
    change_schema(monkeypatch)
    verify(world, build="1.0+new")


@pytest.mark.parametrize("entry", [REGULAR + b"unknown", b"\x7f"])
def test_forced_recovery_does_not_commit_an_undecodable_entry(entry: bytes) -> None:
    cluster = ScenarioCluster(1)
    leader = cluster.leader()
    cluster.peer(leader).raft.log.propose(entry)
    cluster.run(0.3)
    verify(cluster.world, leader)
    with pytest.raises(IncompatibleDataDirError, match="which it would commit"):
        verify(cluster.world, leader, is_recovery=True)


def test_committed_entry_of_unknown_type_halts_the_peer(cluster: ScenarioCluster) -> None:
    peer = cluster.peer("a")
    cluster.world.watchers.clear()  # The checkers report every halted peer.
    peer.raft.log.propose(b"\x7f")
    cluster.run(0.5)
    assert peer.raft.applied_index == peer.raft.commit_index - 1
    with pytest.raises(IncompatibleDataDirError, match="unknown entry type 7f"):
        verify(cluster.world)


NEWER_RECORD = msgpack.encode([None, [], 0, "extra"])
NEWER_FILES = {
    "outbox-000000000001": encode_checked(outbox.MAGIC, ["another", "format"]),
    "island-000000000000001-00000": offline_log.HEADER.pack(len(NEWER_RECORD), crc32(NEWER_RECORD)) + NEWER_RECORD,
}


@pytest.mark.parametrize("name", NEWER_FILES)
def test_intact_island_file_of_another_format_is_not_discarded(cluster: ScenarioCluster, name: str) -> None:
    cluster.peer("a").raft.write_durably(write_atomically(name, NEWER_FILES[name]), lambda: None)
    cluster.run(0.5)
    with pytest.raises(IncompatibleDataDirError, match=f"cannot decode the file {name}"):
        verify(cluster.world)


def test_only_another_build_is_rejected_for_an_unreadable_history(cluster: ScenarioCluster) -> None:
    disk, settings = cluster.world.hosts["a"].disk, cluster.world.settings_of("a")
    verify_data_dir(disk, settings, verify_history=lambda: "a row is corrupt")
    with pytest.raises(IncompatibleDataDirError, match=r"cannot read the task history.* written by .*a row is corrupt"):
        verify_data_dir(disk, replace(settings, build="1.0+new"), verify_history=lambda: "a row is corrupt")


def test_corrupt_outbox_counter_is_named(cluster: ScenarioCluster) -> None:
    cluster.peer("a").raft.write_durably(write_atomically(outbox.SENT, b"\0"), lambda: None)
    cluster.run(0.5)
    with pytest.raises(IncompatibleDataDirError, match=f"cannot decode the file {outbox.SENT}"):
        verify(cluster.world)
