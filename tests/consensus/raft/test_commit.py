"""Tests for how the leader replicates and commits entries in clusters of one to five voters."""

import pytest
from msgspec.structs import replace

from quorate.consensus.protocol.bounds import MAX_ENTRY_BYTES
from quorate.consensus.protocol.members import ConfChange
from quorate.consensus.protocol.messages import (
    AppendEntries,
    RequestVoteReply,
    SnapshotChunk,
    SnapshotReply,
    TimeoutNow,
)
from quorate.consensus.raft.snapshot_send import STALLED_S
from tests.consensus.raft.lab import SMALL
from tests.consensus.raft.scripted import (
    CLUSTER_SIZES,
    acknowledge,
    campaign,
    connect,
    elected,
    follower,
    hello,
    leader,
    reply,
    run_leader,
)
from tests.consensus.raft.solo import SoloRaft


def propose(solo: SoloRaft, count: int, size: int = 1) -> None:
    for _ in range(count):
        assert solo.raft.propose(b"x" * size)
    solo.settle()


def appends_during_step(solo: SoloRaft, peer: str) -> list[tuple[int, int]]:
    """Step once, and return the previous index and the number of entries of each append to `peer`."""
    before = len(solo.all(AppendEntries, peer))
    solo.step()
    return [(append.prev_index, len(append.entries)) for append in solo.all(AppendEntries, peer)[before:]]


def reelect(solo: SoloRaft) -> None:
    solo.deliver("b", RequestVoteReply(solo.raft.term + 1, granted=False))
    solo.become_leader()


# --- commit


@pytest.mark.parametrize(("peers", "needed"), CLUSTER_SIZES)
def test_entry_commits_once_exactly_a_majority_has_flushed_it(peers: int, needed: int) -> None:
    solo = leader(peers)
    propose(solo, 1)
    for peer in solo.voters[-needed:]:
        assert solo.raft.commit_index == 2
        acknowledge(solo, peer, peer)
    assert (solo.raft.commit_index, solo.applied) == (3, [b"x"])


@pytest.mark.parametrize(("matches", "committed"), [([6, 4], 6), ([7, 5, 3], 5), ([3, 7, 4, 6], 6)])
def test_commit_index_is_the_highest_index_on_a_majority(matches: list[int], committed: int) -> None:
    solo = leader(len(matches) + 1)
    propose(solo, 6)
    for peer, match in zip(solo.voters[1:], matches, strict=True):
        reply(solo, peer, match=match)
    solo.step()
    assert solo.raft.commit_index == committed


@pytest.mark.parametrize("peers", [2, 3, 4, 5])
def test_leader_that_is_being_removed_does_not_count_its_own_log(peers: int) -> None:
    solo = leader(peers)
    solo.raft.change(ConfChange("a", None))
    for peer in solo.voters[1 : (peers - 1) // 2 + 2]:
        assert solo.raft.commit_index == 2
        acknowledge(solo, peer)
    assert solo.raft.commit_index == 3


@pytest.mark.parametrize("peers", [3, 5])
def test_entry_does_not_commit_before_the_leader_has_flushed_it(peers: int) -> None:
    solo = leader(peers)
    propose(solo, 1)
    solo.raft.propose(b"y")
    solo.step()
    for peer in solo.voters[1:]:
        reply(solo, peer)
    solo.step()
    assert (solo.raft.committed, solo.applied) == (3, [b"x"])
    solo.settle()
    assert solo.raft.commit_index == 4


@pytest.mark.parametrize("peers", [3, 4, 5])
def test_entry_from_an_earlier_term_commits_only_with_one_from_the_current_term(peers: int) -> None:
    solo = follower(peers, entries=2)
    solo.become_leader()
    acknowledge(solo, *solo.voters[1:], match=3)
    assert (solo.raft.commit_index, solo.raft.ready_to_serve) == (1, False)
    acknowledge(solo, *solo.voters[1:])
    assert (solo.raft.commit_index, solo.applied) == (4, [b"2", b"3"])


@pytest.mark.parametrize("peers", [3, 5])
def test_learners_and_replaced_disks_do_not_count_towards_a_commit(peers: int) -> None:
    solo = elected(peers)
    connect(solo, "c", disk="new disk")
    solo.now += SMALL.heartbeat_s
    acknowledge(solo, "b", voter=False)
    acknowledge(solo, "c", *solo.voters[4:], match=2)
    assert solo.raft.commit_index == 1


@pytest.mark.parametrize("incarnation", [1, 2])
def test_acknowledgement_is_forgotten_after_a_reconnection_or_a_restart(incarnation: int) -> None:
    solo = leader(5)
    propose(solo, 1)
    acknowledge(solo, "b")
    connect(solo, "b", incarnation=incarnation)
    acknowledge(solo, "c")
    assert solo.raft.commit_index == 2
    assert solo.raft.match_index("b") == 0


def test_new_term_forgets_earlier_acknowledgements() -> None:
    solo = leader(5)
    reelect(solo)
    assert [solo.raft.match_index(peer) for peer in "bcde"] == [0] * 4
    assert not solo.raft.transfer(None), "no follower has confirmed that it is a voter in this term"


# --- outdated and invalid replies


@pytest.mark.parametrize("changes", [{"term": 0}, {"epoch": 99}, {"match": 3}])
def test_invalid_reply_is_ignored(changes: dict[str, int]) -> None:
    solo = elected()
    acknowledge(solo, "b", "c", **changes)
    assert (solo.raft.commit_index, solo.raft.match_index("b")) == (1, 0)


def test_reply_from_an_earlier_connection_is_ignored() -> None:
    solo = elected()
    connect(solo, "b")
    reply(solo, "b")
    assert solo.raft.match_index("b") == 0


def test_reply_is_ignored_once_another_process_of_the_follower_has_sent_a_handshake() -> None:
    solo = elected()
    assert solo.raft.on_hello(hello(solo, "b", incarnation=2)) is None
    reply(solo, "b")
    assert solo.raft.match_index("b") == 0


def test_former_leader_ignores_replies() -> None:
    solo = elected()
    solo.raft.stand_down()
    acknowledge(solo, "b")
    assert (solo.raft.match_index("b"), solo.raft.commit_index, solo.raft.counters.stale_terms) == (0, 1, 1)


def test_reordered_acknowledgement_does_not_lower_the_match_index() -> None:
    solo = leader()
    reply(solo, "b", match=1)
    assert solo.raft.match_index("b") == 2


# --- corrections and flow control


@pytest.mark.parametrize(("hint", "previous"), [(0, 1), (3, 3), (99, 6)])
def test_leader_resumes_after_the_index_in_a_rejection(hint: int, previous: int) -> None:
    solo = follower(entries=4)
    solo.become_leader()
    reply(solo, "b", ok=False, match=hint)
    assert appends_during_step(solo, "b") == [(previous, 6 - previous)]
    assert (solo.raft.match_index("b"), solo.raft.commit_index) == (0, 1)


def test_only_the_first_of_several_rejections_causes_a_resend() -> None:
    solo = leader()
    propose(solo, 3, size=SMALL.append_bytes)
    epoch = solo.all(AppendEntries, "b")[-1].epoch
    solo.reject("b", 1, epoch=epoch)
    assert appends_during_step(solo, "b") == [(2, 1)], "the leader does not go back beyond the match index"
    solo.reject("b", 1, epoch=epoch)
    assert appends_during_step(solo, "b") == []
    reply(solo, "b", epoch=epoch, match=3)
    assert solo.raft.match_index("b") == 3, "an acknowledgement from the same connection stays valid"
    assert appends_during_step(solo, "b") == [(3, 1)], "pipelining needs an acknowledgement from the new epoch"
    reply(solo, "b", ok=False, match=3)
    assert solo.raft.counters.corrections == 2


def test_leader_pipelines_only_after_the_first_acknowledgement() -> None:
    solo = elected()
    propose(solo, 3, size=SMALL.append_bytes)
    for _ in range(2):
        solo.now += SMALL.heartbeat_s
        assert appends_during_step(solo, "b") == [(2, 0)]
    reply(solo, "b", applied=1)
    assert appends_during_step(solo, "b") == [(2, 1), (3, 1), (4, 1)]
    reply(solo, "b", match=3)
    assert appends_during_step(solo, "b") in ([], [(5, 0)]), "entries in flight are not sent again"


def test_late_acknowledgement_skips_a_resend_and_keeps_pipelining() -> None:
    solo = leader()
    propose(solo, 3, size=SMALL.append_bytes)
    epoch = solo.all(AppendEntries, "b")[-1].epoch
    solo.reject("b", 2, epoch=epoch)
    reply(solo, "b", match=4)
    assert appends_during_step(solo, "b") == [(4, 1)]
    reply(solo, "b")
    reply(solo, "b", epoch=epoch)
    for _ in range(2):
        solo.raft.propose(b"x" * SMALL.append_bytes)
    assert appends_during_step(solo, "b") == [(5, 1), (6, 1)]


def test_unacknowledged_append_from_an_earlier_term_does_not_block_the_window() -> None:
    solo = elected()
    reelect(solo)
    assert [(index, term) for _, index, term in solo.all(AppendEntries, "b")[-1].entries] == [(3, 3)]


def test_entry_of_the_maximum_size_is_accepted_and_counted() -> None:
    solo = leader()
    assert solo.raft.propose(b"x")
    assert solo.raft.propose(bytes(MAX_ENTRY_BYTES))


def test_large_entry_is_sent_in_one_append() -> None:
    solo = leader()
    solo.raft.propose(bytes(100_000))
    assert appends_during_step(solo, "b") == [(2, 1)]


def test_rejection_ends_pipelining_and_empties_the_window() -> None:
    solo = leader(settings=replace(SMALL, append_bytes=100, inflight_bytes=300))
    propose(solo, 9, size=99)
    assert solo.all(AppendEntries, "b")[-1].entries[-1][1] == 5
    reply(solo, "b", ok=False, match=2)
    assert appends_during_step(solo, "b") == [(2, 1)]
    reply(solo, "b")
    assert appends_during_step(solo, "b")[:3] == [(3, 1), (4, 1), (5, 1)]
    reply(solo, "b", match=4)
    assert [append for append in appends_during_step(solo, "b") if append[1]] == [(6, 1)]


def test_last_waiting_entry_is_sent_as_soon_as_the_window_opens() -> None:
    solo = elected(5)
    propose(solo, 1)
    reply(solo, "b", applied=1)
    assert appends_during_step(solo, "b") == [(2, 1)]
    progress = solo.raft.follower_progress("b")
    assert progress is not None
    assert progress.applied == 1


def test_new_leader_announces_itself_at_once_and_starts_at_the_end_of_its_log() -> None:
    solo = leader()
    propose(solo, 3, size=SMALL.append_bytes)
    solo.append("b", 2, (2, 1), [b"x", b"y"])
    solo.deliver("b", TimeoutNow(2))
    solo.settle()
    solo.sent.clear()
    solo.deliver("b", RequestVoteReply(3, granted=True))
    solo.step()
    (append,) = solo.all(AppendEntries, "c")
    assert (append.prev_index, append.prev_term, len(append.entries)) == (4, 2, 1)


def test_membership_change_does_not_disturb_replication_to_other_followers() -> None:
    solo = leader()
    propose(solo, 1)
    solo.raft.change(ConfChange("x", "nonvoter"))
    reply(solo, "b")
    assert solo.raft.match_index("b") == 3
    assert appends_during_step(solo, "b") == [(3, 1)]
    assert (solo.raft.match_index("x"), solo.raft.is_reachable("x")) == (0, False)
    progress = solo.raft.follower_progress("x")
    assert progress is not None
    assert not progress.connected


def test_member_that_is_added_again_starts_without_a_match_index() -> None:
    solo = leader(5)
    solo.raft.change(ConfChange("e", None))
    acknowledge(solo, "b", "c", "e")
    run_leader(solo, SMALL.election_max_s + 0.2, "b", "c")
    assert "e" not in solo.raft.contacts.peers
    solo.raft.connected("e")
    solo.raft.change(ConfChange("e", "nonvoter"))
    assert solo.raft.match_index("e") == 0
    assert appends_during_step(solo, "e")


def test_append_holds_entries_up_to_the_byte_limit() -> None:
    solo = leader(settings=replace(SMALL, append_bytes=30))
    for _ in range(7):
        solo.raft.propose(b"x" * 9)
    assert appends_during_step(solo, "b") == [(2, 3), (5, 3), (8, 1)]


def test_idle_leader_sends_one_heartbeat_per_interval() -> None:
    solo = leader()
    solo.now = solo.raft.wake_at()  # The commit index is saved before the next heartbeat.
    solo.settle()
    for _ in range(2):
        solo.now = solo.raft.wake_at() - 0.01
        assert appends_during_step(solo, "b") == []
        solo.now += 0.011
        assert appends_during_step(solo, "b") == [(2, 0)]
        assert solo.raft.wake_at() - solo.now == pytest.approx(SMALL.heartbeat_s, abs=0.001)


def test_reconnected_follower_is_contacted_at_once_and_alone() -> None:
    solo = leader()
    solo.raft.disconnected("b")
    propose(solo, 1)
    solo.sent.clear()
    connect(solo, "b")
    solo.step()
    assert [(to, message.prev_index) for to, message in solo.sent if isinstance(message, AppendEntries)] == [("b", 3)]


# --- check-quorum


@pytest.mark.parametrize(("peers", "needed"), CLUSTER_SIZES)
@pytest.mark.parametrize("last_is_voter", [True, False])
def test_only_voters_keep_a_leader_in_office(peers: int, needed: int, last_is_voter: bool) -> None:
    solo = leader(peers)
    if not last_is_voter:
        connect(solo, solo.voters[needed], disk="new disk")
    run_leader(solo, SMALL.election_max_s + 0.2, *solo.voters[1 : needed + 1], match=1)
    assert solo.raft.leading is last_is_voter


@pytest.mark.parametrize("peers", [2, 3, 4, 5])
@pytest.mark.parametrize("missing", [0, 1])
def test_leader_that_is_being_removed_needs_a_majority_of_the_other_voters(peers: int, missing: int) -> None:
    solo = leader(peers)
    solo.raft.change(ConfChange("a", None))
    run_leader(solo, SMALL.election_max_s + 0.2, *solo.voters[1 : (peers - 1) // 2 + 2 - missing], match=2)
    assert solo.raft.leading == (not missing)
    assert (solo.now - solo.raft.leader_contact < 0.2) == (not missing)


@pytest.mark.parametrize(("peers", "needed"), CLUSTER_SIZES)
def test_leader_contact_is_the_time_at_which_a_majority_had_responded(peers: int, needed: int) -> None:
    solo = elected(peers)
    contact = solo.raft.leader_contact
    assert contact == pytest.approx(solo.now, abs=0.01)
    first_response_at = solo.now + 0.1
    for peer in solo.voters[-needed:]:
        assert solo.raft.leader_contact == contact
        solo.now += 0.1
        acknowledge(solo, peer)
    contact = solo.raft.leader_contact
    assert contact == pytest.approx(first_response_at, abs=0.01)
    solo.now += 0.5
    solo.raft.stand_down()
    assert solo.raft.leader_contact == contact


def test_new_leader_dates_its_contact_with_a_quorum_to_the_start_of_its_campaign() -> None:
    solo = follower()
    campaign(solo)
    campaigned_at = solo.now
    solo.now += 0.3
    solo.deliver("b", RequestVoteReply(2, granted=True))
    assert solo.raft.leading
    assert solo.raft.leader_contact == pytest.approx(campaigned_at, abs=0.01)


def test_promoted_learner_has_an_election_timeout_to_respond() -> None:
    solo = SoloRaft(1).bootstrapped()
    solo.raft.change(ConfChange("x", "voter"))
    run_leader(solo, 2 * SMALL.election_max_s)
    connect(solo, "x")
    acknowledge(solo, "x")
    assert "x" in solo.raft.voters
    reply(solo, "x", voter=False, match=3)
    run_leader(solo, SMALL.election_max_s - 0.2)
    assert solo.raft.leading
    run_leader(solo, 0.4)
    assert not solo.raft.leading


def test_membership_change_does_not_extend_the_time_for_silent_voters() -> None:
    solo = leader()
    run_leader(solo, SMALL.election_max_s - 0.2)
    solo.raft.change(ConfChange("x", "nonvoter"))
    run_leader(solo, 0.4)
    assert not solo.raft.leading


def test_removal_of_the_leader_does_not_count_as_a_response() -> None:
    solo = leader(4)
    run_leader(solo, SMALL.election_max_s - 0.3, "b")
    solo.raft.change(ConfChange("a", None))
    run_leader(solo, 0.5, "b", match=2)
    assert not solo.raft.leading


# --- snapshots


def sending_snapshot() -> tuple[SoloRaft, SnapshotReply]:
    """Return a leader that is sending a snapshot to c, and a reply that confirms no bytes of it."""
    solo = elected(settings=replace(SMALL, keep_entries=0, chunk_bytes=40))
    propose(solo, 30)
    acknowledge(solo, "b")
    acknowledge(solo, "b")
    solo.raft.disconnected("c")
    solo.raft.compaction.request_snapshot()
    run_leader(solo, 0.5, "b")
    propose(solo, 1)
    connect(solo, "c")
    acknowledge(solo, "c", ok=False, match=31)
    chunk = solo.all(SnapshotChunk, "c")[-1]
    assert (chunk.term, chunk.index) == (1, 32)
    return solo, SnapshotReply(1, chunk.index, 0, True, chunk.epoch, chunk.probe)


def test_replication_continues_after_an_installed_snapshot() -> None:
    solo, answer = sending_snapshot()
    solo.deliver("c", replace(answer, received=40))
    solo.step()
    assert (solo.raft.match_index("c"), solo.all(SnapshotChunk)[-1].offset) == (0, 80)
    solo.deliver("c", replace(answer, received=-1))
    assert appends_during_step(solo, "c") == [(32, 1)]
    assert solo.raft.match_index("c") == 32
    solo.deliver("c", replace(answer, received=-1))
    assert solo.raft.counters.stale_epochs == 1


def test_snapshot_reply_may_report_the_whole_log() -> None:
    solo, answer = sending_snapshot()
    solo.deliver("c", replace(answer, received=-1, index=33))
    solo.step()
    assert solo.raft.commit_index == 33


@pytest.mark.parametrize("changes", [{"term": 0}, {"epoch": 0}, {"index": 34}, {"received": 0}])
def test_outdated_or_incomplete_snapshot_reply_does_not_advance_the_match_index(changes: dict[str, int]) -> None:
    solo, answer = sending_snapshot()
    solo.deliver("c", replace(replace(answer, received=-1), **changes))
    assert solo.raft.match_index("c") == 0


def test_snapshot_transfer_starts_again_on_a_new_connection() -> None:
    solo, answer = sending_snapshot()
    solo.raft.disconnected("c")
    connect(solo, "c")
    for _ in range(2):
        solo.deliver("c", answer)
    assert solo.raft.counters.stale_epochs == 2
    assert appends_during_step(solo, "c") == [(33, 0)]


def test_follower_that_is_receiving_a_snapshot_confirms_reads_and_gets_heartbeats() -> None:
    solo, answer = sending_snapshot()
    results: list[int | None] = []
    solo.raft.read_index(results.append)
    solo.step()
    solo.deliver("c", replace(answer, probe=solo.take(SnapshotChunk)[-1].probe))
    solo.step()
    assert results == [32]
    solo.now += SMALL.heartbeat_s
    solo.step()
    assert [chunk.data for chunk in solo.all(SnapshotChunk)] == [b""]


def test_two_followers_receive_snapshots_at_the_same_time() -> None:
    solo = elected(5, replace(SMALL, keep_entries=0))
    solo.raft.disconnected("d")
    solo.raft.disconnected("e")
    propose(solo, 30)
    run_leader(solo, 0.3, "b", "c")
    solo.raft.compaction.request_snapshot()
    run_leader(solo, 0.5, "b", "c")
    connect(solo, "d")
    connect(solo, "e")
    acknowledge(solo, "d", "e", ok=False, match=1)
    assert solo.raft.replication.snapshots_in_transfer() == [32, 32]


def test_stalled_snapshot_transfer_restarts_with_the_newest_snapshot() -> None:
    solo, answer = sending_snapshot()
    acknowledge(solo, "b")
    solo.raft.compaction.request_snapshot()
    run_leader(solo, STALLED_S - 1, "b")
    assert solo.raft.replication.snapshots_in_transfer() == [answer.index]
    run_leader(solo, 2, "b")
    assert solo.raft.replication.snapshots_in_transfer() == [solo.all(SnapshotChunk)[-1].index] == [33]


def test_former_leader_does_not_retain_the_snapshot_that_it_was_sending() -> None:
    solo, answer = sending_snapshot()
    assert solo.raft.replication.snapshots_in_transfer() == [answer.index]
    solo.deliver("c", replace(answer, term=answer.term + 1))
    assert (solo.raft.leading, solo.raft.replication.snapshots_in_transfer()) == (False, [])


def test_replication_lag_omits_a_follower_until_its_log_is_known() -> None:
    solo = elected()
    assert solo.raft.replication_lag() == {"a": 0}
    acknowledge(solo, "b", match=1)
    assert solo.raft.replication_lag() == {"a": 0, "b": 1}


def test_replication_lag_includes_a_follower_that_has_received_part_of_a_snapshot() -> None:
    solo, answer = sending_snapshot()
    assert "c" not in solo.raft.replication_lag()
    solo.deliver("c", replace(answer, received=1))
    assert solo.raft.replication_lag()["c"] == solo.raft.last_index


def test_appends_identify_the_previous_entry_until_the_follower_has_accepted_one() -> None:
    solo = leader()
    propose(solo, 1)
    connect(solo, "b")
    solo.settle()
    first = solo.all(AppendEntries, "b")[-1]
    assert first.prev_checksum == solo.raft.log.checksum_at(3) != 0
    assert first.flushed == solo.raft.gate.flushed_position
    acknowledge(solo, "b")
    propose(solo, 1)
    assert solo.all(AppendEntries, "b")[-1].prev_checksum == 0


def test_outdated_append_replies_are_counted() -> None:
    solo = leader()
    connect(solo, "b")
    for _ in range(2):
        reply(solo, "b")
        reply(solo, "c", term=0)
    assert (solo.raft.counters.stale_epochs, solo.raft.counters.stale_terms) == (2, 2)


def test_late_append_reply_does_not_abandon_a_snapshot_transfer() -> None:
    solo, answer = sending_snapshot()
    solo.acknowledge("c", 33, epoch=answer.epoch)
    solo.now += SMALL.heartbeat_s
    assert appends_during_step(solo, "c") == []
