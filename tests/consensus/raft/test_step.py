"""Tests for the work that `Raft` does between its components: timers, changes of role and shortcuts around a step."""

from math import inf

import pytest
from msgspec.structs import replace

from quorate.consensus.protocol.members import RaftMember
from quorate.consensus.protocol.messages import AppendEntries, AppendEntriesReply, RequestVoteReply
from quorate.consensus.protocol.ports import Sync, Write
from quorate.consensus.raft.core.flush_gate import RECENT_FLUSHES
from tests.consensus.raft.lab import SMALL
from tests.consensus.raft.scripted import acknowledge, append_config, campaign, elected, follower, leader, snapshot
from tests.consensus.raft.solo import SoloRaft


def depose(solo: SoloRaft) -> None:
    solo.deliver("b", RequestVoteReply(solo.raft.term + 1, granted=False))
    assert not solo.raft.leading


def test_replicate_sends_and_flushes_a_proposal_without_a_step() -> None:
    solo = leader()
    assert solo.raft.propose(b"x")
    solo.raft.replicate(solo.now)
    assert solo.all(AppendEntries)[-1].entries
    assert solo.disk.batches


def test_follower_asks_for_updates_only_while_it_waits() -> None:
    solo, waiters = follower(), list[str]()
    solo.raft.follower.is_waiting = lambda: bool(waiters)
    solo.append("b", 1, (1, 0), [b"entry"])
    solo.settle()
    solo.sent.clear()
    solo.raft.request_updates(solo.now)
    assert solo.sent == []
    waiters.append("client")
    solo.raft.request_updates(solo.now)
    solo.append("b", 1, (2, 1), [])
    solo.settle()
    assert len(solo.all(AppendEntriesReply)) == 1, "that request also answers a heartbeat that follows at once"


def test_restarted_peer_applies_nothing_until_its_new_incarnation_is_durable() -> None:
    solo = follower(entries=1, commit=2)
    solo.now += SMALL.heartbeat_s
    solo.settle()
    restarted = SoloRaft(disk=solo.disk, settle=False)
    restarted.step()
    assert (restarted.applied, restarted.raft.wake_at()) == ([], inf)
    restarted.settle()
    assert restarted.applied == [b"2"]


def test_state_of_a_follower_that_always_lags_is_current_as_of_an_earlier_append() -> None:
    solo = follower()
    for index in range(2, 8):
        solo.now += SMALL.heartbeat_s
        solo.append("b", 1, (index - 1, min(1, index - 2)), [b"entry"], commit=index + 1)
        solo.settle()
        assert not solo.raft.is_caught_up
    assert solo.now - 4 * SMALL.heartbeat_s < solo.raft.current_at < solo.now - SMALL.heartbeat_s / 2


def test_contacts_follow_the_committed_configuration_while_a_later_one_is_pending() -> None:
    solo = follower(5)
    first = append_config(solo, commit=False, e=None)
    second = append_config(solo, commit=False, x=RaftMember("", "learner"))
    solo.append("b", 1, (second, 1), [], commit=first)
    solo.settle()
    assert (solo.raft.contacts.committed.index, "e" in solo.raft.contacts.trusted) == (first, False)


def test_committed_entry_needs_a_step_at_once_unless_applying_is_paused() -> None:
    solo = follower(entries=1)
    solo.append("b", 1, (2, 1), [], commit=2)
    assert solo.raft.wake_at() <= solo.now
    solo.raft.can_apply = lambda: False
    assert solo.raft.wake_at() > solo.now


@pytest.mark.parametrize("entries_per_step", [0, 1])
def test_backlog_does_not_postpone_saving_the_commit_index(entries_per_step: int) -> None:
    solo = follower(entries=9)
    allowed = solo.raft.applied_index
    solo.raft.can_apply = solo.raft.applier._can_apply = lambda: solo.raft.applied_index < allowed
    solo.append("b", 1, (10, 1), [], commit=10)
    for _ in range(5):
        solo.settle()
        solo.now += SMALL.heartbeat_s / 4
        allowed += entries_per_step
    assert solo.raft.applied_index < 10
    assert SoloRaft(disk=solo.disk).raft.commit_index == 10


def test_further_commits_do_not_postpone_saving_the_commit_index() -> None:
    solo = follower(entries=9)
    for index in range(2, 11):
        solo.append("b", 1, (10, 1), [], commit=index)
        solo.settle()
        solo.now += SMALL.heartbeat_s / 4
    assert SoloRaft(disk=solo.disk).raft.commit_index >= 8


def test_backlog_does_not_postpone_the_digest_of_applied_entries() -> None:
    solo = follower(entries=9, settings=replace(SMALL, apply_entries=1))
    solo.append("b", 1, (10, 1), [b"entry"], commit=10)  # The flush of this entry saves the commit index.
    solo.step()
    digested: list[int] = []
    solo.raft.log.take_digest = lambda: digested.append(solo.raft.applied_index)
    while solo.raft.applied_index < 10:
        solo.now += SMALL.heartbeat_s / 4
        solo.flush()
        solo.step()
    assert sorted(set(digested)) == [4, 7, 10]


def test_commit_index_needs_no_flush_of_its_own_while_entries_arrive() -> None:
    solo = follower(entries=1)
    flushes = solo.raft.counters.flushes
    for index in range(2, 10):
        solo.append("b", 1, (index, 1), [b"entry"], commit=index)
        solo.settle()
        solo.now += SMALL.heartbeat_s / 4
        solo.settle()
    assert solo.raft.counters.flushes == flushes + 8


def test_received_snapshot_needs_a_step_at_once() -> None:
    solo = follower()
    solo.deliver("b", snapshot(solo, 9))
    while not solo.installs:
        solo.flush()
        assert solo.raft.wake_at() <= solo.now
        solo.step()


def test_deposed_leader_remembers_its_last_contact_with_a_quorum() -> None:
    solo = leader()
    heard_at = solo.raft.leader_contact
    solo.now += 0.5
    depose(solo)
    assert solo.raft.leader_contact == heard_at


def test_new_leader_counts_its_election_as_contact_with_a_quorum() -> None:
    solo = follower()
    campaign(solo)
    campaigned_at = solo.now
    solo.deliver("b", RequestVoteReply(solo.raft.term, granted=True))
    assert solo.raft.leading
    assert solo.raft.leader_contact == pytest.approx(campaigned_at, abs=0.01)
    acknowledge(solo, "b", "c")
    assert solo.raft.current_at == pytest.approx(solo.now, abs=0.01)


@pytest.mark.parametrize("has_committed", [False, True])
def test_deposed_leader_is_caught_up_only_if_it_has_committed_an_entry_of_its_term(has_committed: bool) -> None:
    solo = leader() if has_committed else elected()
    depose(solo)
    assert solo.raft.is_caught_up is has_committed


def test_leadership_transfer_does_not_postpone_the_next_heartbeat() -> None:
    solo = leader()
    assert solo.raft.transfer("b")
    assert solo.raft.wake_at() <= solo.now + SMALL.heartbeat_s


def test_new_directory_stores_its_identity_before_its_log() -> None:
    solo = SoloRaft(settle=False)
    ticket, ops = solo.disk.batches[0]
    end = next(at for at, op in enumerate(ops) if isinstance(op, Sync) and op.name.startswith("wal-")) + 1
    solo.disk.batches[0] = (ticket, ops[:end])
    solo.disk.finish_batch()
    assert SoloRaft(disk=solo.disk).raft.disk_id == solo.raft.disk_id


def test_disk_latency_is_sustained_only_after_several_slow_flushes() -> None:
    solo = SoloRaft(settle=False)
    latencies = []
    for _ in range(RECENT_FLUSHES):
        latencies.append(solo.raft.sustained_flush_ms)
        solo.now += 0.5
        solo.flush()
        solo.raft.write_durably([Write("other", 0, b"data")], lambda: None)
        solo.step()
    assert [*latencies, solo.raft.sustained_flush_ms] == [0] * RECENT_FLUSHES + [500]
