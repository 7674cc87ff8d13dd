"""Tests for how a follower stores, commits and acknowledges the leader's entries."""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from quorate.consensus.admin.validation import check_raft_message
from quorate.consensus.protocol.codec import MalformedMessageError
from quorate.consensus.protocol.members import RaftMember
from quorate.consensus.protocol.messages import (
    AppendEntries,
    AppendEntriesReply,
    RequestVote,
    SnapshotReply,
    TimeoutNow,
)
from quorate.consensus.raft.core.log import REGULAR
from quorate.consensus.storage.snapshot import snapshot_name
from tests.consensus.raft.lab import SMALL
from tests.consensus.raft.scripted import append_config, follower, leader, restart, snapshot
from tests.consensus.raft.solo import SoloRaft

HEARTBEAT = AppendEntries(term=1, prev_index=1, prev_term=0, commit=1, epoch=0, probe=0, entries=[])


def replies_to(solo: SoloRaft, message: AppendEntries, sender: str = "b") -> list[AppendEntriesReply]:
    """Deliver an append and step once without completing the flush."""
    solo.deliver(sender, message)
    solo.step()
    return solo.take(AppendEntriesReply, sender)


def compact(solo: SoloRaft) -> None:
    solo.raft.compaction.request_snapshot()
    for _ in range(3):
        solo.now += 0.01
        solo.settle()


# --- acknowledgements


def test_acknowledgement_reports_the_followers_state_and_echoes_the_counters() -> None:
    solo = follower(entries=3, commit=3)
    heartbeat = replace(HEARTBEAT, prev_index=4, prev_term=1, epoch=7, probe=9)
    flushed = solo.raft.hello().flushed
    assert replies_to(solo, heartbeat) == [AppendEntriesReply(1, True, 4, True, 7, 9, 3, flushed=flushed)]
    assert replies_to(solo, replace(heartbeat, prev_index=6, epoch=8, probe=5)) == [
        AppendEntriesReply(1, False, 4, True, 8, 9, 3, flushed=flushed)
    ]
    replies_to(solo, replace(heartbeat, prev_index=6))


def test_conflict_at_the_last_entry_is_answered_with_the_commit_index() -> None:
    solo = follower(entries=5, commit=2)
    assert [answer.match for answer in replies_to(solo, replace(HEARTBEAT, prev_index=6, prev_term=0))] == [2]


def test_heartbeat_is_acknowledged_only_if_it_is_new_or_the_follower_has_been_quiet() -> None:
    solo = follower()
    assert replies_to(solo, HEARTBEAT) == []
    for heartbeat in (replace(HEARTBEAT, epoch=1), replace(HEARTBEAT, epoch=1, probe=1)):
        assert len(replies_to(solo, heartbeat)) == 1
        assert replies_to(solo, heartbeat) == []
    for waited_s, replies in ((0.4 * SMALL.heartbeat_s, 0), (0.2 * SMALL.heartbeat_s, 1)):
        solo.now += waited_s
        assert len(replies_to(solo, heartbeat)) == replies


def test_new_leader_is_acknowledged_without_the_counters_of_the_previous_one() -> None:
    solo = follower(entries=3)
    replies_to(solo, replace(HEARTBEAT, epoch=1, probe=9))
    assert replies_to(solo, replace(HEARTBEAT, term=2, epoch=1), "c") == []
    solo.flush()
    assert [(answer.term, answer.match, answer.probe) for answer in solo.all(AppendEntriesReply)] == [(2, 1, 0)]


def test_entries_are_acknowledged_one_flush_at_a_time() -> None:
    solo = follower()
    for index in (1, 2):
        solo.append("b", 1, (index, index - 1), [b"x"])
        solo.step()
    for acknowledged in ([], [], [3]):
        assert [answer.match for answer in solo.take(AppendEntriesReply)] == acknowledged
        solo.step()
        solo.flush()


def test_slow_flush_allows_one_reply_per_probe_or_overdue_heartbeat() -> None:
    solo = follower()
    solo.append("b", 1, (1, 0), [b"x"])
    for waited_s, probe, matches in ((0, 1, [1]), (0, 1, []), (0.15, 1, []), (0.06, 1, [1]), (0, 1, [])):
        solo.now += waited_s
        assert [answer.match for answer in replies_to(solo, replace(HEARTBEAT, probe=probe))] == matches
    solo.flush()
    assert [answer.match for answer in solo.all(AppendEntriesReply)] == [2]


def test_pending_acknowledgement_is_dropped_when_the_term_changes() -> None:
    solo = follower()
    solo.append("b", 1, (1, 0), [b"x"])
    solo.deliver("c", RequestVote(2, 1, 0))
    solo.settle()
    assert solo.all(AppendEntriesReply) == []
    solo.deliver("c", replace(snapshot(solo, 9, term=2), data=b""))
    solo.settle()
    assert solo.all(AppendEntriesReply) == []


def test_follower_that_gave_up_on_its_leader_acknowledges_nothing() -> None:
    solo = follower(2)
    solo.append("b", 1, (1, 0), [b"x"])
    solo.deliver("b", TimeoutNow(1))
    solo.settle()
    assert solo.all(AppendEntriesReply) == []


def test_acknowledgement_for_an_earlier_leader_is_not_sent_to_the_next_one() -> None:
    solo = follower()
    solo.append("b", 1, (1, 0), [b"x"])
    solo.deliver("c", replace(snapshot(solo, 9, term=2), data=b""))
    solo.settle()
    assert [answer.match for answer in solo.all(AppendEntriesReply)] in ([], [0])


def test_rejection_waits_for_the_new_term_to_be_flushed_and_replaces_the_acknowledgement() -> None:
    solo = follower()
    solo.append("c", 2, (1, 0), [b"x"])
    assert replies_to(solo, replace(HEARTBEAT, term=2, prev_index=9), "c") == []
    solo.settle()
    assert [(answer.ok, answer.match) for answer in solo.all(AppendEntriesReply)] == [(False, 2)]


def test_restarted_follower_acknowledges_nothing_that_the_leader_has_not_verified() -> None:
    solo = restart(follower(entries=3))
    assert [answer.match for answer in replies_to(solo, HEARTBEAT)] == [1]


# --- leaders


def test_leader_of_an_earlier_term_is_rejected_with_the_current_term() -> None:
    solo = follower()
    solo.append("c", 2, (1, 0), [])
    solo.settle()
    election_at = solo.raft.election_at
    for _ in range(2):
        (answer,) = replies_to(solo, replace(HEARTBEAT, entries=[(REGULAR, 2, 1)], epoch=3, probe=4))
        assert (answer.term, answer.ok, answer.match, answer.epoch, answer.probe) == (2, False, 0, 0, 0)
    solo.deliver("b", snapshot(solo, 9))
    solo.settle()
    assert (solo.raft.leader, solo.raft.last_index, solo.raft.election_at) == ("c", 1, election_at)
    assert solo.raft.counters.stale_terms == 3


def test_outdated_leader_is_ignored_while_the_current_term_has_no_leader() -> None:
    solo = SoloRaft().bootstrapped()
    solo.deliver("c", RequestVote(2, 1, 0))
    solo.settle()
    assert [answer.ok for answer in replies_to(solo, HEARTBEAT)] == [False]
    assert solo.raft.leader_contact == float("-inf")


@pytest.mark.parametrize(("solo_in_role", "first_leader"), [(follower, "b"), (leader, "a")])
def test_second_leader_in_one_term_is_counted_and_ignored(
    solo_in_role: Callable[[], SoloRaft], first_leader: str
) -> None:
    solo = solo_in_role()
    for _ in range(2):
        assert replies_to(solo, replace(HEARTBEAT, probe=1), "c") == []
    assert (solo.raft.leader, solo.raft.counters.two_leaders) == (first_leader, 2)


def test_appends_and_snapshot_chunks_postpone_the_election() -> None:
    solo = follower()
    for message in (HEARTBEAT, replace(snapshot(solo, 9), data=b"")):
        solo.now += SMALL.election_max_s
        solo.deliver("b", message)
        assert SMALL.election_min_s - 0.01 < solo.raft.election_at - solo.now < SMALL.election_max_s
        assert solo.raft.leader_contact == pytest.approx(solo.now, abs=0.01)


# --- the log


@pytest.mark.parametrize("positions", [[(3, 1)], [(1, 1), (3, 1)], [(2, 1), (4, 1)], [(2, 1), (3, 1), (4, 2)]])
def test_append_with_misplaced_entries_or_a_future_term_is_invalid(positions: list[tuple[int, int]]) -> None:
    append = replace(HEARTBEAT, entries=[(REGULAR, *position) for position in positions])
    with pytest.raises(MalformedMessageError, match=r"^entries: "):
        check_raft_message(append, 0)


def test_delayed_append_neither_shortens_the_log_nor_lowers_the_commit_index() -> None:
    solo = follower(entries=4, commit=4)
    solo.append("b", 1, (1, 0), [b"2"], commit=2)
    solo.settle()
    assert (solo.raft.last_index, solo.raft.commit_index, solo.all(AppendEntriesReply)[-1].match) == (5, 4, 5)


def test_committed_entry_is_applied_only_after_it_is_flushed() -> None:
    solo = follower()
    solo.append("b", 1, (1, 0), [b"x"], commit=2)
    assert (solo.raft.commit_index, solo.raft.unapplied) == (1, 0)
    solo.step()
    assert solo.applied == []
    solo.flush()
    assert solo.raft.unapplied == 1
    assert solo.raft.wake_at() <= solo.now
    solo.step()
    assert (solo.applied, solo.raft.unapplied) == ([b"x"], 0)


def test_conflict_replaces_the_rest_of_the_log_durably() -> None:
    solo = follower(entries=4, commit=2)
    solo.append("c", 2, (2, 1), [b"new"])
    solo.settle()
    assert (solo.raft.last_index, solo.raft.log.last_term, solo.raft.counters.truncations) == (3, 2, 1)
    solo.append("b", 3, (2, 1), [b"newer"], commit=3)
    solo.settle()
    assert (solo.applied, solo.raft.counters.truncations) == ([b"2", b"newer"], 2)
    solo = restart(solo)
    solo.append("b", 3, (3, 3), [], commit=3)
    solo.settle()
    assert (solo.raft.last_index, solo.applied) == (3, [b"2", b"newer"])


def test_conflict_with_the_last_committed_entry_changes_nothing() -> None:
    solo = follower(entries=2, commit=3)
    for _ in range(2):
        solo.append("c", 2, (2, 1), [b"new"])
        solo.settle()
    assert (solo.raft.log.last_term, solo.raft.counters.committed_conflicts) == (1, 2)
    assert solo.all(AppendEntriesReply) == []


def test_truncation_reverts_to_the_configuration_before_the_conflict() -> None:
    solo = follower(5)
    kept = append_config(solo, commit=False, e=None)
    append_config(solo, commit=False, d=None)
    append_config(solo, commit=False, x=RaftMember("", "learner"))
    solo.append("c", 2, (kept, 1), [b"new"])
    solo.settle()
    for raft in (solo.raft, restart(solo).raft):
        assert (raft.config.index, sorted(raft.voters)) == (kept, ["a", "b", "c", "d"])


def test_compaction_keeps_the_configurations_that_a_truncation_can_restore() -> None:
    solo = follower(5, entries=2, settings=replace(SMALL, keep_entries=0))
    committed = append_config(solo, commit=True, e=None)
    append_config(solo, commit=False, d=None)
    compact(solo)
    assert (solo.raft.log.base_index + 1, solo.raft.config.index) == (committed + 1, committed + 1)
    solo.append("c", 2, (committed, 1), [b"new"])
    assert (solo.raft.config.index, solo.raft.log.last_term) == (committed, 2)


def test_configuration_in_a_snapshot_survives_a_restart_with_earlier_log_entries() -> None:
    solo = follower(5, entries=20)
    append_config(solo, commit=True, e=None)
    index = append_config(solo, commit=True, d=None)
    compact(solo)
    raft = restart(solo).raft
    assert raft.log.base_index + 1 < index == raft.config.index


def test_append_before_the_compacted_entries_is_answered_with_the_commit_index() -> None:
    solo = follower(entries=20, commit=21)
    compact(solo)
    append = replace(HEARTBEAT, prev_index=8, prev_term=1, entries=[(REGULAR + b"9", 9, 1)])
    assert [(answer.ok, answer.match) for answer in replies_to(solo, append)] == [(False, 21)]


def test_compaction_keeps_exactly_the_configured_number_of_entries() -> None:
    solo = follower(entries=SMALL.keep_entries + 1, commit=SMALL.keep_entries + 2)
    compact(solo)
    assert solo.raft.log.base_index + 1 == 3


def test_recovered_entries_count_as_flushed_only_after_the_first_flush() -> None:
    """After a process crash, the recovered entries may exist only in the page cache."""
    solo = follower(entries=3)
    raft = SoloRaft(disk=solo.disk, settle=False).raft
    assert (raft.last_index, raft.flushed_index) == (4, 1)


# --- snapshots


@pytest.mark.parametrize(("index", "index_term", "last_index"), [(4, 1, 6), (6, 1, 6), (4, 2, 4), (9, 1, 9)])
def test_snapshot_keeps_later_entries_only_if_the_log_agrees_with_it(
    index: int, index_term: int, last_index: int
) -> None:
    solo = follower(entries=5)
    solo.deliver("c", snapshot(solo, index, index_term, term=2))
    solo.settle()
    assert solo.all(SnapshotReply, "c")[-1] == SnapshotReply(2, index, -1, True, 0, 0)
    assert [answer.match for answer in replies_to(solo, replace(HEARTBEAT, term=2), "c")] == [index]
    for raft in (solo.raft, restart(solo).raft):
        assert (raft.last_index, raft.flushed_index, raft.log.last_term) == (last_index, last_index, index_term)
        assert (raft.commit_index, raft.applied_index) == (index, index)


def test_snapshot_replaces_the_configuration_and_later_entries_survive_a_restart() -> None:
    solo = follower()
    append_config(solo, commit=False, c=None)
    solo.deliver("b", snapshot(solo, 9, 2, term=2))
    solo.settle()
    assert sorted(solo.raft.voters) == ["a", "b", "c"]
    solo.append("b", 2, (9, 2), [b"10"])
    solo.settle()
    assert restart(solo).raft.last_index == 10


def test_snapshot_of_committed_entries_is_skipped_and_verifies_them() -> None:
    solo = follower(entries=5, commit=4)
    solo.deliver("c", snapshot(solo, 4, term=2))
    solo.settle()
    assert (solo.installs, solo.all(SnapshotReply)) == (0, [SnapshotReply(2, 4, -1, True, 0, 0)])
    assert [answer.match for answer in replies_to(solo, replace(HEARTBEAT, term=2), "c")] == [4]


@pytest.mark.parametrize("index_term", [1, 2])
def test_installed_snapshot_counts_as_flushed_while_the_log_is_not(index_term: int) -> None:
    solo = follower()
    solo.deliver("c", snapshot(solo, 4, index_term, term=2))
    for _ in ("write the file", "restore the state and rename the file"):
        solo.step()
        solo.raft.flushed(solo.disk.finish_batch())
    solo.deliver("c", replace(HEARTBEAT, term=2, entries=[(REGULAR, index, 1) for index in range(2, 7)]))
    solo.step()
    assert (solo.installs, solo.raft.flushed_index, solo.raft.commit_index) == (1, 4, 4)


def test_snapshot_from_the_previous_leader_is_not_acknowledged_to_the_next_one() -> None:
    solo = follower(entries=8)
    solo.deliver("b", snapshot(solo, 6))
    solo.append("c", 2, (1, 0), [])
    solo.settle()
    assert solo.installs == 1
    assert [answer for answer in solo.all(SnapshotReply) if answer.received < 0] == []
    assert replies_to(solo, replace(HEARTBEAT, term=2, prev_index=2, prev_term=1, probe=1), "c")[-1].match == 2


def test_log_continues_from_a_snapshot_whose_term_is_higher_than_its_index() -> None:
    solo = follower()
    solo.deliver("b", snapshot(solo, 9, 20, term=20))
    solo.settle()
    solo.append("b", 20, (9, 20), [b"10"])
    solo.settle()
    raft = SoloRaft(disk=solo.disk, settle=False).raft
    assert (raft.last_index, raft.flushed_index) == (10, 9)


def test_snapshot_does_not_lower_the_commit_index() -> None:
    solo = follower()
    solo.deliver("b", snapshot(solo, 4))
    while snapshot_name(4) not in solo.disk.names():
        solo.step()
        solo.flush()
    solo.append("b", 1, (1, 0), [b"%d" % index for index in range(2, 7)], commit=6)
    solo.settle()
    assert (solo.installs, solo.raft.commit_index, len(solo.applied)) == (1, 6, 5)


def after_other_entry(solo: SoloRaft, index: int, term: int = 1) -> AppendEntries:
    """Return a heartbeat from a leader that has a different entry of term 1 at `index`."""
    return replace(
        HEARTBEAT, term=term, prev_index=index, prev_term=1, prev_checksum=solo.raft.log.checksum_at(index) + 1
    )


@pytest.mark.parametrize("index", [2, 3])
def test_follower_is_contradicted_by_a_leader_with_another_committed_entry_of_the_same_term(index: int) -> None:
    solo = follower(entries=3, commit=3)
    assert replies_to(solo, after_other_entry(solo, index)) == []
    assert "contradicted by the leader, b" in solo.raft.forks.contradiction


def test_follower_acknowledges_nothing_uncommitted_after_its_leader_has_reused_a_term() -> None:
    solo = follower(entries=3, commit=2)
    [rejection] = replies_to(solo, after_other_entry(solo, 4))
    assert (rejection.ok, rejection.match) == (False, 2)
    [accepted] = replies_to(solo, replace(HEARTBEAT, epoch=1))
    assert (accepted.ok, accepted.match) == (True, 2)


def test_conflict_with_another_term_does_not_withdraw_verified_entries() -> None:
    solo = follower(entries=3, commit=2)
    [rejection] = replies_to(solo, replace(HEARTBEAT, prev_index=4, prev_term=0))
    [accepted] = replies_to(solo, replace(HEARTBEAT, epoch=1))
    assert (rejection.match, accepted.match) == (2, 4)


def test_follower_follows_a_new_leader_whose_first_append_conflicts() -> None:
    solo = follower(entries=3, commit=2)
    solo.deliver("c", after_other_entry(solo, 4, term=2))
    solo.settle()
    assert (solo.raft.term, solo.raft.leader) == (2, "c")
    [accepted] = replies_to(solo, replace(HEARTBEAT, term=2, epoch=1), "c")[-1:]
    assert (accepted.ok, accepted.match) == (True, 1)


def test_append_that_starts_in_compacted_entries_does_not_skip_uncommitted_ones() -> None:
    solo = follower(entries=5, commit=5, settings=replace(SMALL, keep_entries=0))
    compact(solo)
    solo.deliver("b", replace(HEARTBEAT, prev_index=2, prev_term=1))
    solo.settle()
    assert [(reply.ok, reply.match) for reply in solo.take(AppendEntriesReply)] == [(False, 5)]
