"""Tests for retention limits that differ between the peers, and for disks that are nearly full."""

from collections.abc import Mapping, Sequence
from math import inf

import pytest

from quorate.consensus.protocol.commands import (
    ChangeValue,
    Command,
    Done,
    IdempotentCommand,
    Limits,
    MakeReady,
    Refused,
    SendSignal,
)
from quorate.consensus.protocol.levels import pack
from quorate.consensus.protocol.ports import Create, DiskOp, Remove, Sync
from quorate.consensus.raft.compaction import LOG_RESERVE_BYTES
from quorate.consensus.replica.settings import PeerSettings
from quorate.netsim.world.world import World
from quorate.scheduling.model.effects import DeleteValue, PutValue
from tests.netsim.cluster import (
    ReplyRecorder,
    ended_everywhere,
    leader_id,
    others,
    running,
    start_peers,
    submit,
    wait_for_reply,
)

pytestmark = pytest.mark.slow

LONG = Limits(history_ms=90 * 24 * 3_600_000, failure_bytes=8 << 30)
SHORT = Limits(history_ms=1_000, live_tasks=50)


def start_cluster(files: Mapping[str, Limits]) -> World:
    world = World(1)
    world.settings_of = lambda peer: PeerSettings(me=peer, voters=world.ids, cluster="sim", limits=files[peer])
    return start_peers(world)


def restart(world: World, *peers: str) -> None:
    for peer in peers:
        with world.fault("kill", peer):
            world.run(0.5)
        world.run(10.0)


def test_retention_is_lowered_only_when_all_voters_run_with_the_lower_limits() -> None:
    files = dict.fromkeys("abc", LONG)
    world = start_cluster(files)
    reply = submit(world, "a")
    assert wait_for_reply(world, reply)
    assert world.run_until(ended_everywhere(world, reply.task), 30.0)

    files.update(a=SHORT, b=SHORT)
    restart(world, "a", "b")
    with world.fault("kill", "c"):
        world.run(30.0)
        leader = running(world, leader_id(world))
        assert "c" not in leader.machine.sessions
        assert leader.machine.limits == Limits(history_ms=LONG.history_ms, failure_bytes=8 << 30, live_tasks=50)
    world.run(10.0)
    assert running(world, "a").find(reply.task) is not None

    files.update(c=SHORT)
    restart(world, "c")
    assert running(world, "a").machine.limits == SHORT
    assert running(world, "a").find(reply.task) is None


def test_longer_retention_of_a_follower_applies_without_an_election() -> None:
    files = dict.fromkeys("abc", Limits())
    world = start_cluster(files)
    leader = running(world, leader_id(world))
    reports: list[Mapping[str, str]] = []
    leader.leader.on_limits_overruled = reports.append
    follower = others(world, leader.id)[0]
    files[follower] = LONG
    restart(world, follower)
    assert leader.raft.leading
    assert leader.machine.limits == LONG
    assert reports == [{"history_ms": follower, "failure_bytes": follower}]


def test_peers_with_nearly_full_disks_start_no_task_until_they_have_space() -> None:
    world = start_cluster(dict.fromkeys("abc", Limits()))
    reply = submit(world, "a", held=True)
    assert wait_for_reply(world, reply)
    with world.fault("disk_full", *world.ids, amount="floor"):
        ready = ReplyRecorder()
        world.deliver_input(world.hosts["a"], lambda peer: peer.replica.propose(MakeReady(reply.task), inf, ready))
        assert wait_for_reply(world, ready)
        assert isinstance(ready.outcome, Done)
        world.run(20.0)
        assert running(world, "a").machine.tasks[reply.task].started_attempts == 0
    assert world.run_until(ended_everywhere(world, reply.task), 2.0)


def find_refusal(world: World, command: Command) -> str:
    reply = ReplyRecorder()
    world.deliver_input(world.hosts["a"], lambda peer: peer.propose(command, inf, reply))
    assert wait_for_reply(world, reply)
    return reply.outcome.reason if isinstance(reply.outcome, Refused) else ""


def test_peer_with_a_nearly_full_disk_rejects_new_data_but_accepts_deletions() -> None:
    world = start_cluster(dict.fromkeys("abc", Limits()))
    put = ChangeValue(PutValue("default", "size", b"1"))
    signal = SendSignal(running(world, "a").new_id(), "go", b"1")
    assert find_refusal(world, put) == ""
    with world.fault("disk_full", "a", amount="floor"):
        for command in (put, signal, IdempotentCommand("key", pack(signal))):
            assert find_refusal(world, command) == "disk_full"
        assert find_refusal(world, ChangeValue(DeleteValue("default", "size"))) == ""


def test_snapshot_that_does_not_fit_on_the_disk_is_postponed() -> None:
    world = start_cluster(dict.fromkeys("abc", Limits()))
    for key in "xyz":  # The snapshot is discarded after the first of several chunks.
        assert find_refusal(world, ChangeValue(PutValue("default", key, b"1" * 50_000))) == ""
    compaction = running(world, "a").raft.compaction
    reports: list[float] = []
    compaction.on_no_room = lambda: reports.append(world.now)
    with world.fault("disk_full", "a", amount="floor"):
        compaction.request_snapshot()
        world.run(15.0)
        assert not [name for name in world.hosts["a"].disk.names() if name.startswith("snapshot")]
        assert len(reports) == 2
        assert compaction.lacks_room
    assert world.run_until(lambda: compaction.newest[0] > 0, 10.0)
    assert not compaction.lacks_room


def test_small_snapshot_can_free_the_log_after_the_reserve_was_used(monkeypatch: pytest.MonkeyPatch) -> None:
    world = start_cluster(dict.fromkeys("abc", Limits()))
    monkeypatch.setattr(world.hosts["a"].disk, "free_bytes", lambda: LOG_RESERVE_BYTES // 2)
    compaction = running(world, "a").raft.compaction
    compaction.request_snapshot()
    assert world.run_until(lambda: compaction.newest[0] > 0, 5.0)


def test_restart_deletes_an_unfinished_snapshot_before_it_needs_space(monkeypatch: pytest.MonkeyPatch) -> None:
    world = start_cluster(dict.fromkeys("abc", Limits()))
    world.kill("a")
    disk, name = world.hosts["a"].disk, "snapshot-00000000000000ff.tmp"
    disk.apply_offline([Create(name, 1_024), Sync(name)])
    submitted: list[DiskOp] = []
    submit_ops = disk.submit

    def record(ticket: int, ops: Sequence[DiskOp]) -> None:
        submitted.extend(ops)
        submit_ops(ticket, ops)

    monkeypatch.setattr(disk, "submit", record)
    world.start("a")
    world.run(1.0)
    assert submitted[0] == Remove(name)
