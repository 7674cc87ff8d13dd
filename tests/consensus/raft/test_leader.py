"""Tests for Raft elections, replication and ReadIndex on the leader."""

import itertools
import random

import pytest

from quorate.consensus.protocol.bounds import MAX_ENTRY_BYTES
from quorate.consensus.protocol.messages import (
    AppendEntries,
    AppendEntriesReply,
    PreVote,
    PreVoteReply,
    SnapshotChunk,
    TimeoutNow,
)
from quorate.consensus.protocol.ports import Disk, NoDescriptorError, Write
from quorate.consensus.raft import RaftSettings
from tests.consensus.raft import scripted
from tests.consensus.raft.lab import SMALL, LabCluster, LabNode
from tests.consensus.raft.solo import SoloRaft


def make_leader() -> SoloRaft:
    solo = scripted.leader()
    solo.sent.clear()
    return solo


# --- elections


def test_pre_vote_is_denied_while_leader_is_active() -> None:
    solo = SoloRaft().bootstrapped()
    solo.append("b", 1, (1, 0), [])
    solo.deliver("c", PreVote(2, 10, 1))
    assert [reply.granted for reply in solo.take(PreVoteReply)] == [False]
    solo.now += 0.7
    solo.deliver("c", PreVote(2, 10, 1))
    assert [reply.granted for reply in solo.take(PreVoteReply)] == [True]
    assert solo.raft.term == 1, "a pre-vote must not change the term"


def test_pre_vote_is_denied_to_candidate_with_outdated_log() -> None:
    solo = SoloRaft().bootstrapped()
    solo.append("b", 3, (1, 0), [b"x"])
    solo.settle()
    solo.now += 5.0
    for last_index, last_term, granted in ((1, 3, False), (9, 2, False), (2, 3, True)):
        solo.deliver("c", PreVote(9, last_index, last_term))
        assert [reply.granted for reply in solo.take(PreVoteReply)] == [granted]


def test_slow_disks_do_not_cause_an_election() -> None:
    world = LabCluster(1).start()
    leader = world.wait_for_leader()
    term = leader.r.term
    for node in world.up():
        node.flush_s = (3.0, 3.0)
    for number in range(4):
        world.propose(b"%d" % number)
        world.run(4.0)
    assert leader.r.role == "leader"
    assert {node.r.term for node in world.up()} == {term}
    world.check_all()


def test_partitioned_follower_rejoins_without_an_election() -> None:
    world = LabCluster(1).start()
    leader = world.wait_for_leader()
    isolated = next(peer for peer in world.voters if peer != leader.peer)
    term = leader.r.term
    world.partition((isolated,), [peer for peer in world.voters if peer != isolated])
    world.run(20.0)
    world.heal()
    world.run(3.0)
    assert {node.r.term for node in world.up()} == {term}
    assert leader.r.role == "leader"


def test_leader_without_quorum_steps_down_within_election_timeout() -> None:
    world = LabCluster(2).start()
    leader = world.wait_for_leader()
    world.partition((leader.peer,), [peer for peer in world.voters if peer != leader.peer])
    world.run(SMALL.election_max_s + 0.2)
    assert leader.r.role != "leader"
    assert leader.r.leader is None


@pytest.mark.parametrize("peers", [2, 3, 4, 5])
def test_leader_keeps_leadership_if_and_only_if_majority_responds(peers: int) -> None:
    rng = random.Random(peers)
    for _ in range(10):
        solo = SoloRaft(peers).bootstrapped()
        solo.become_leader()
        answered = dict.fromkeys(solo.voters[1:], solo.now)
        while solo.raft.leading:
            solo.now += 0.103  # The leader checks its quorum once per heartbeat.
            for peer in answered:
                if rng.random() < 0.1:
                    solo.acknowledge(peer, 1)
                    answered[peer] = solo.now
            solo.step()
            recent = [peer for peer, at in answered.items() if solo.now - at < SMALL.election_max_s]
            assert solo.raft.leading == (1 + len(recent) > peers / 2)


def test_leadership_transfer_is_faster_than_election_timeout() -> None:
    world = LabCluster(3).start()
    old = world.wait_for_leader()
    world.run(0.2)
    to = next(peer for peer in world.voters if peer != old.peer)
    assert old.r.transfer(to)
    assert not old.r.propose(b"x"), "proposals pause during a transfer"
    old.schedule_step()
    world.until(lambda: world.nodes[to].r.ready_to_serve, 0.3)
    assert not world.nodes[old.peer].r.transfer(None), "only the leader can start a transfer"


def test_leadership_transfer_waits_for_target_to_catch_up() -> None:
    solo = make_leader()
    assert solo.raft.propose(b"x")
    solo.settle()
    assert solo.raft.transfer("b")
    solo.settle()
    assert solo.all(TimeoutNow) == []
    solo.acknowledge("b", solo.raft.last_index)
    solo.settle()
    assert solo.all(TimeoutNow, "b")
    solo.now += SMALL.election_min_s + 0.1
    solo.acknowledge("c", solo.raft.last_index)
    solo.settle()
    assert solo.raft.propose(b"y"), "proposals resume after the transfer times out"


def test_peer_that_gave_up_leadership_votes_but_does_not_campaign() -> None:
    world = LabCluster(4).start()
    first = world.wait_for_leader()
    first.r.stand_down()
    first.schedule_step()
    world.run(0.1)
    second = world.wait_for_leader()
    assert second is not first
    world.kill(next(peer for peer in world.voters if peer not in (first.peer, second.peer)))
    world.run(5.0)
    assert world.wait_for_leader() is second
    assert first.r.term == second.r.term


# --- replication


def test_leader_sends_entries_before_flushing_them() -> None:
    solo = make_leader()
    assert solo.raft.propose(b"x")
    solo.step()
    assert [len(message.entries) for message in solo.all(AppendEntries)] == [1, 1]
    assert solo.raft.gate.flushing
    assert solo.raft.flushed_index < solo.raft.last_index


@pytest.mark.parametrize(("entry_bytes", "messages"), [(99, SMALL.inflight_messages), (999, 4)])
def test_messages_and_bytes_in_flight_are_bounded(entry_bytes: int, messages: int) -> None:
    solo = make_leader()
    for _ in range(200):
        assert solo.raft.propose(b"x" * entry_bytes)
    solo.settle()
    sent = [message for message in solo.take(AppendEntries, "b") if message.entries]
    assert len(sent) == messages
    solo.acknowledge("b", sent[1].entries[-1][1], epoch=sent[0].epoch)
    solo.step()
    assert len([message for message in solo.take(AppendEntries, "b") if message.entries]) == 2


def test_leader_sends_new_commit_index_to_followers_immediately() -> None:
    solo = make_leader()
    assert solo.raft.propose(b"x")
    solo.settle()
    solo.acknowledge("b", solo.raft.last_index)
    solo.sent.clear()
    solo.step()
    assert {message.commit for message in solo.all(AppendEntries)} == {solo.raft.last_index}
    assert len(solo.all(AppendEntries)) == 2


def leave_follower_behind(seed: int) -> tuple[LabCluster, LabNode, str]:
    """Return a cluster that has appended 300 entries since it lost a follower, its leader, and that follower."""
    world = LabCluster(seed).start()
    leader = world.wait_for_leader()
    lagging = next(peer for peer in world.voters if peer != leader.peer)
    world.kill(lagging)
    for number in range(300):
        assert world.propose(b"%d" % number)
        world.run(0.003)
    return world, leader, lagging


def test_lagging_follower_receives_snapshot_then_log() -> None:
    world, _, lagging = leave_follower_behind(seed=5)
    world.restart(lagging)
    world.until(lambda: len(world.nodes[lagging].toy.items) == 300, 10.0)
    assert world.nodes[lagging].r.counters.snapshots_installed >= 1
    world.check_all()


def test_snapshot_is_sent_and_installed_despite_a_shortage_of_file_descriptors(monkeypatch: pytest.MonkeyPatch) -> None:
    world, leader, lagging = leave_follower_behind(seed=5)
    world.restart(lagging)
    disk_type = type(leader.r.disk)
    read_at, fails = disk_type.read_at, itertools.cycle([True, False])

    def read_sometimes(disk: Disk, name: str, offset: int, size: int) -> bytes:
        if next(fails):
            raise NoDescriptorError
        return read_at(disk, name, offset, size)

    monkeypatch.setattr(disk_type, "read_at", read_sometimes)
    world.until(lambda: len(world.nodes[lagging].toy.items) == 300, 10.0)
    monkeypatch.undo()
    assert world.nodes[lagging].r.counters.snapshots_installed >= 1
    world.check_all()


def test_snapshot_transfer_resumes_after_reconnect() -> None:
    world, leader, lagging = leave_follower_behind(seed=6)
    chunks: list[int] = []

    def watch(_sender: str, to: str, message: object) -> bool:
        if to == lagging and isinstance(message, SnapshotChunk) and message.data:
            chunks.append(message.offset)
            if len(chunks) == 8:
                world.after(0.0, lambda: world.drop(leader.peer, lagging))
        return True

    world.filter = watch
    world.restart(lagging)
    world.until(lambda: world.nodes[lagging].toy.items[-1:] and len(world.nodes[lagging].toy.items) == 300, 10.0)
    assert chunks.count(0) >= 2, "the leader restarted the transfer"
    assert len(chunks) < 2 * len(set(chunks)), "most chunks were not resent"


# --- reads


def test_read_index_is_confirmed_only_by_heartbeat_sent_after_read_began() -> None:
    solo = make_leader()
    results: list[int | None] = []
    solo.acknowledge("b", solo.raft.last_index, epoch=_epoch(solo))
    solo.raft.read_index(results.append)
    solo.raft.read_index(results.append)
    solo.step()
    probes = {message.probe for message in solo.all(AppendEntries)}
    assert len(probes) == 1, "both reads share one probe"
    assert results == []
    solo.deliver("b", AppendEntriesReply(solo.raft.term, True, 1, True, _epoch(solo), probes.pop() - 1, 0))
    solo.step()
    assert results == [], "an echo of an older probe confirms nothing"
    solo.acknowledge("b", solo.raft.last_index)
    solo.step()
    assert results == [solo.raft.commit_index] * 2


def _epoch(solo: SoloRaft) -> int:
    return solo.raft.replication.progress["b"].epoch


def test_read_index_waits_for_commit_in_current_term() -> None:
    solo = SoloRaft().bootstrapped()
    solo.become_leader()
    results: list[int | None] = []
    solo.raft.read_index(results.append)
    solo.settle()
    assert results == []
    solo.acknowledge("b", solo.raft.last_index)
    solo.settle()
    solo.acknowledge("b", solo.raft.last_index)
    solo.settle()
    assert results == [solo.raft.last_index]


def test_deposed_leader_confirms_no_read() -> None:
    world = LabCluster(7).start()
    old = world.wait_for_leader()
    world.propose(b"old")
    world.run(0.5)
    world.partition((old.peer,), [peer for peer in world.voters if peer != old.peer])
    results: list[int | None] = []
    for _ in range(50):
        old.r.read_index(results.append)
        old.schedule_step()
        world.run(0.1)
    assert results
    assert set(results) == {None}


def test_read_index_on_any_peer_covers_acknowledged_writes() -> None:
    world = LabCluster(8).start()
    world.wait_for_leader()
    for number in range(30):
        entry = b"%d" % number
        assert world.propose(entry)
        world.until(lambda entry=entry: entry in world.acked)  # type: ignore[misc]  # mypy cannot infer it
        for node in world.up():
            results: list[int | None] = []
            node.r.read_index(results.append)
            node.schedule_step()
            world.until(lambda results=results: results, 2.0)  # type: ignore[misc]  # mypy cannot infer it
            index = results[0]
            assert index is not None
            assert index >= world.acked[entry]


def test_reads_cause_no_disk_writes() -> None:
    world = LabCluster(9).start()
    leader = world.wait_for_leader()
    world.run(1.0)
    before = [node.r.counters.flushes for node in world.up()]
    results: list[int | None] = []
    for _ in range(20):
        leader.r.read_index(results.append)
        leader.schedule_step()
        world.run(0.05)
    assert len(results) == 20
    assert [node.r.counters.flushes for node in world.up()] == before


# --- other behaviour


def test_task_history_is_written_after_wal_entries_in_one_batch_of_disk_writes() -> None:
    solo = make_leader()
    done: list[str] = []
    assert solo.raft.propose(b"x")
    solo.raft.write_durably([Write("history", 0, b"rows")], lambda: done.append("rows"))
    solo.step()
    assert done == []
    names = [op.name for op in solo.disk.batches[0][1] if isinstance(op, Write)]
    assert names[0].startswith("wal-")
    assert names[1] == "history"
    solo.flush()
    assert done == ["rows"]
    assert solo.raft.flushed_index == solo.raft.last_index


def test_proposal_is_appended_before_propose_returns_even_if_process_stalls() -> None:
    solo = make_leader()
    before = solo.raft.last_index
    solo.stalls = [5.0, 1e-6]
    assert solo.raft.propose(b"x")
    assert not solo.stalls
    assert solo.raft.last_index == before + 1


def test_oversized_entry_is_rejected() -> None:
    solo = make_leader()
    before = solo.raft.last_index
    with pytest.raises(ValueError, match=rf"at most {MAX_ENTRY_BYTES}"):
        solo.raft.propose(bytes(MAX_ENTRY_BYTES + 1))
    assert solo.raft.last_index == before


def test_messages_from_non_members_are_counted_and_dropped() -> None:
    solo = SoloRaft().bootstrapped()
    solo.append("x", 50, (1, 0), [b"x"], commit=2)
    solo.settle()
    assert solo.raft.counters.unknown_senders == 1
    assert (solo.raft.term, solo.raft.last_index) == (0, 1)


def test_applying_pauses_while_can_apply_is_false() -> None:
    world = LabCluster(11).start()
    leader = world.wait_for_leader()
    other = next(node for node in world.up() if node is not leader)
    other.hold_applying = True
    for number in range(20):
        assert world.propose(b"%d" % number)
        world.run(0.01)
    world.run(0.5)
    assert len(other.toy.items) == 0
    assert other.r.unapplied >= 20
    other.hold_applying = False
    other.schedule_step()
    world.until(lambda: len(other.toy.items) == 20, 1.0)


def test_inconsistent_timers_are_rejected() -> None:
    with pytest.raises(ValueError, match=r"heartbeat 0\.5 s, election 0\.6 to 1\.2 s"):
        RaftSettings(heartbeat_ms=500)
