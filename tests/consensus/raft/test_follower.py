"""Tests for how a follower appends and acknowledges entries."""

import pytest
from msgspec.structs import replace

from quorate.consensus.protocol.messages import AppendEntries, AppendEntriesReply
from quorate.consensus.raft.core.log import REGULAR
from tests.consensus.raft.lab import SMALL, LabCluster
from tests.consensus.raft.scripted import follower
from tests.consensus.raft.solo import SoloRaft


def follower_with_entries(count: int) -> SoloRaft:
    """Return a follower that has acknowledged `count` entries from leader b in term 1."""
    solo = SoloRaft().bootstrapped()
    solo.append("b", 1, (1, 0), [b"%d" % number for number in range(count)])
    solo.settle()
    assert solo.take(AppendEntriesReply)[-1].match == count + 1
    return solo


def test_follower_commits_only_entries_verified_against_new_leaders_log() -> None:
    solo = follower_with_entries(9)
    solo.append("c", 2, (3, 1), [], commit=10)
    solo.settle()
    assert solo.take(AppendEntriesReply, "c")[-1].match == 3
    assert solo.raft.commit_index == 3, "the later entries are unverified"
    solo.append("c", 2, (3, 1), [b"2", b"3"], commit=10)
    solo.settle()
    assert solo.applied == [b"0", b"1", b"2", b"3"]


def test_follower_takes_a_break_from_applying_entries_after_one_heartbeat_interval() -> None:
    """A follower that applied its whole backlog without a break would miss heartbeats and start elections."""
    solo = follower_with_entries(50)
    solo.apply_s = SMALL.heartbeat_s / 4
    solo.append("b", 1, (51, 1), [], commit=51)
    began = solo.now
    solo.step()
    assert 0 < len(solo.applied) < 10
    assert solo.now - began < 2 * SMALL.heartbeat_s
    solo.settle()
    assert len(solo.applied) == 50


def test_entries_after_truncation_are_acknowledged_only_once_flushed() -> None:
    solo = follower_with_entries(9)
    solo.append("c", 2, (3, 1), [b"new %d" % number for number in range(7)])
    solo.step()
    assert solo.all(AppendEntriesReply, "c") == []
    assert solo.raft.flushed_index == 3
    solo.flush()
    assert solo.take(AppendEntriesReply, "c")[-1].match == 10


def test_flush_started_before_log_truncation_does_not_mark_replacement_entries_durable() -> None:
    solo = SoloRaft().bootstrapped()
    solo.append("b", 1, (1, 0), [b"%d" % number for number in range(9)])
    solo.step()
    assert solo.raft.gate.flushing
    solo.append("c", 2, (3, 1), [b"new %d" % number for number in range(7)])
    solo.raft.flushed(solo.disk.finish_batch())
    assert solo.raft.flushed_index == 3
    assert solo.all(AppendEntriesReply, "c") == []
    solo.settle()
    assert solo.take(AppendEntriesReply, "c")[-1].match == 10


def test_follower_replies_in_new_term_only_after_flushing_that_term_to_disk() -> None:
    """A follower that replied before flushing the new term could forget that term in a crash.

    It would then obey a leader of an older term, which could truncate entries that the follower had acknowledged.
    """
    solo = follower_with_entries(3)
    solo.append("c", 2, (4, 1), [])
    solo.step()
    assert solo.all(AppendEntriesReply, "c") == []
    solo.flush()
    assert solo.take(AppendEntriesReply, "c")[-1].term == 2


def test_follower_answers_read_index_heartbeat_without_waiting_for_disk_flush() -> None:
    solo = follower_with_entries(3)
    solo.append("b", 1, (4, 1), [b"x"], probe=7)
    solo.step()
    (echo,) = solo.take(AppendEntriesReply)
    assert (echo.probe, echo.match) == (7, 4)
    solo.flush()
    assert solo.take(AppendEntriesReply)[-1].match == 5


def test_follower_with_slow_disk_answers_heartbeats_with_last_flushed_index() -> None:
    solo = follower_with_entries(3)
    solo.append("b", 1, (4, 1), [b"x"])
    solo.step()
    assert solo.all(AppendEntriesReply, "b") == []
    for _ in range(3):
        solo.now += 0.25
        solo.append("b", 1, (5, 1), [])
        solo.step()
        assert [reply.match for reply in solo.take(AppendEntriesReply)] == [4]
    solo.flush()
    assert solo.take(AppendEntriesReply)[-1].match == 5


@pytest.mark.parametrize(("term", "is_immediate"), [(1, True), (2, False)])
def test_rejection_waits_only_for_the_flush_of_a_new_term(term: int, is_immediate: bool) -> None:
    solo = follower_with_entries(3)
    solo.append("b", 1, (4, 1), [b"x"])
    solo.step()
    solo.append("b", term, (9, 1), [])
    assert bool(solo.all(AppendEntriesReply)) == is_immediate


def test_rejected_append_tells_leader_to_resume_from_commit_index_or_end_of_log() -> None:
    solo = follower_with_entries(9)
    solo.append("b", 1, (10, 1), [], commit=4)
    solo.settle()
    solo.sent.clear()
    solo.append("c", 5, (9, 4), [b"x"])
    solo.settle()
    (reply,) = solo.take(AppendEntriesReply, "c")
    assert (reply.ok, reply.match) == (False, 4)
    solo.append("c", 5, (50, 4), [b"x"])
    solo.settle()
    (reply,) = solo.take(AppendEntriesReply, "c")
    assert (reply.ok, reply.match) == (False, 10), "the hint is the follower's last index"
    assert solo.raft.last_index == 10


def test_append_conflicting_with_committed_entry_is_ignored_and_counted() -> None:
    solo = follower_with_entries(9)
    solo.append("b", 1, (10, 1), [], commit=8)
    solo.settle()
    solo.deliver("c", AppendEntries(2, 5, 1, 9, 0, 0, [(REGULAR + b"x", 6, 2)]))
    solo.settle()
    assert solo.raft.counters.committed_conflicts == 1
    assert solo.raft.last_index == 10
    assert solo.applied == [b"%d" % number for number in range(7)]


def test_append_that_starts_in_compacted_entries_is_redirected_to_commit_index() -> None:
    solo = SoloRaft().bootstrapped()
    items = [b"%d" % number for number in range(100)]
    solo.append("b", 1, (1, 0), items, commit=101)
    solo.settle()
    assert solo.raft.log.base_index + 1 > 50
    solo.append("b", 1, (40, 1), [*items[39:], b"more"], commit=102)
    solo.settle()
    reply = solo.take(AppendEntriesReply)[-1]
    assert (reply.ok, reply.match) == (False, 101)
    solo.append("b", 1, (101, 1), [b"more"], commit=102)
    solo.settle()
    assert solo.applied == [*items, b"more"]
    assert solo.take(AppendEntriesReply)[-1].match == 102


def test_paused_state_machine_does_not_cause_a_busy_loop() -> None:
    world = LabCluster(1).start()
    leader = world.wait_for_leader()
    leader.hold_applying = True
    world.propose(b"x")
    world.run(0.05)
    assert leader.r.unapplied == 1
    assert leader.r.wake_at() > world.now


def test_each_step_applies_a_bounded_number_of_bytes() -> None:
    solo = follower(entries=8, settings=replace(SMALL, apply_bytes=6))
    solo.append("b", 1, (9, 1), [], commit=9)
    for applied in (3, 6, 8):
        solo.step()
        assert len(solo.applied) == applied


def test_large_entry_is_applied_one_step_later() -> None:
    solo = follower(settings=replace(SMALL, apply_bytes=6))
    solo.append("b", 1, (1, 0), [b"large entry"], commit=2)
    solo.step()
    solo.flush()
    for applied in ([], [b"large entry"]):
        solo.step()
        assert solo.applied == applied
