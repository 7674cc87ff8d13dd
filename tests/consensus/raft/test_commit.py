"""Tests for how the leader replicates and commits entries in clusters of one to five voters."""

import pytest
from msgspec.structs import replace

from quorate.consensus.protocol.members import ConfChange
from quorate.consensus.protocol.messages import AppendEntries, RequestVoteReply, SnapshotChunk, SnapshotReply
from tests.consensus.raft.lab import SMALL
from tests.consensus.raft.scripted import (
    CLUSTER_SIZES,
    acknowledge,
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


@pytest.mark.parametrize(("incarnation", "committed"), [(1, 3), (2, 2)])
def test_acknowledgement_survives_a_reconnection_but_not_a_restart(incarnation: int, committed: int) -> None:
    solo = leader(5)
    propose(solo, 1)
    acknowledge(solo, "b")
    connect(solo, "b", incarnation=incarnation)
    acknowledge(solo, "c")
    assert solo.raft.commit_index == committed
    assert solo.raft.match_index("b") == (3 if incarnation == 1 else 0)


def test_new_term_forgets_earlier_acknowledgements() -> None:
    solo = leader(5)
    reelect(solo)
    assert [solo.raft.match_index(peer) for peer in "bcde"] == [0] * 4
    assert not solo.raft.transfer(None), "no follower has confirmed that it is a voter in this term"


# --- outdated and invalid replies


@pytest.mark.parametrize(
    ("changes", "counter"),
    [({"term": 0}, "stale_terms"), ({"epoch": 99}, "stale_epochs"), ({"match": 3}, "malformed")],
)
def test_invalid_reply_is_counted_and_ignored(changes: dict[str, int], counter: str) -> None:
    solo = elected()
    acknowledge(solo, "b", "c", hash_index=1, **changes)
    assert (solo.raft.commit_index, solo.raft.match_index("b"), solo.raft.counters[counter]) == (1, 0, 2)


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
    assert (solo.raft.match_index("b"), solo.raft.commit_index) == (0, 1)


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
    assert solo.raft.counters["corrections"] == 2


def test_leader_pipelines_only_after_the_first_acknowledgement() -> None:
    solo = elected()
    propose(solo, 3, size=SMALL.append_bytes)
    solo.now += SMALL.heartbeat_s
    assert appends_during_step(solo, "b") == [(2, 0)]
    reply(solo, "b", applied=1)
    assert appends_during_step(solo, "b") == [(2, 1), (3, 1), (4, 1)]
    reply(solo, "b", match=3)
    assert appends_during_step(solo, "b") in ([], [(5, 0)]), "entries in flight are not sent again"


def test_append_holds_entries_up_to_the_byte_limit() -> None:
    solo = leader(settings=replace(SMALL, append_bytes=30))
    for _ in range(7):
        solo.raft.propose(b"x" * 9)
    assert appends_during_step(solo, "b") == [(2, 3), (5, 3), (8, 1)]


def test_idle_leader_sends_one_heartbeat_per_interval() -> None:
    solo = leader()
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


# --- snapshots


def sending_snapshot() -> tuple[SoloRaft, SnapshotReply]:
    """Return a leader that is sending a snapshot to c, and a reply that confirms no bytes of it."""
    solo = elected(settings=replace(SMALL, keep_entries=0, chunk_bytes=40))
    propose(solo, 30)
    acknowledge(solo, "b")
    acknowledge(solo, "b")
    solo.raft.disconnected("c")
    solo.raft.snapshot_now()
    run_leader(solo, 0.5, "b")
    propose(solo, 1)
    connect(solo, "c")
    acknowledge(solo, "c", ok=False, match=1)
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
