"""Tests for linearizable reads on the leader and on followers."""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from quorate.consensus.protocol.members import ConfChange
from quorate.consensus.protocol.messages import (
    AppendEntries,
    PreVoteReply,
    ReadIndexReply,
    ReadIndexRequest,
    TimeoutNow,
)
from tests.consensus.raft.lab import SMALL
from tests.consensus.raft.scripted import (
    CLUSTER_SIZES,
    acknowledge,
    append_config,
    connect,
    elected,
    follower,
    leader,
    reply,
    restart,
    run_leader,
)
from tests.consensus.raft.solo import SoloRaft

TIMEOUT_S = SMALL.election_max_s


def read(solo: SoloRaft, *, step: bool = True) -> list[int | None]:
    results: list[int | None] = []
    solo.raft.read_index(results.append)
    if step:
        solo.step()
    return results


def wait_as_follower(solo: SoloRaft, seconds: float) -> None:
    solo.now += seconds
    solo.append("b", 1, (1, 0), [])
    solo.step()


def wakes_in(solo: SoloRaft) -> object:
    return pytest.approx(solo.raft.wake_at() - solo.now, abs=0.001)


# --- on the leader


@pytest.mark.parametrize(("peers", "needed"), CLUSTER_SIZES)
def test_each_read_needs_its_own_confirmation_by_a_majority(peers: int, needed: int) -> None:
    solo = leader(peers)
    for _ in range(3):
        results = read(solo)
        for peer in solo.voters[-needed:]:
            assert results == []
            acknowledge(solo, peer)
        assert results == [2]
    assert solo.raft.counters.reads == 3


@pytest.mark.parametrize("peers", [2, 3, 4, 5])
def test_leader_that_is_being_removed_does_not_confirm_its_own_reads(peers: int) -> None:
    solo = leader(peers)
    assert solo.raft.change(ConfChange("a", None)) == 3
    results = read(solo)
    for peer in solo.voters[1 : (peers - 1) // 2 + 2]:
        assert results == []
        acknowledge(solo, peer, match=2)
    assert results == [2]


@pytest.mark.parametrize("peers", [3, 5])
def test_learners_and_replaced_disks_do_not_confirm_reads(peers: int) -> None:
    solo = leader(peers)
    connect(solo, "c", disk="new disk")
    results = read(solo)
    acknowledge(solo, "b", voter=False)
    acknowledge(solo, "c", *solo.voters[4:])
    assert results == []


def test_read_returns_the_commit_index_at_which_it_began() -> None:
    solo = leader()
    first = read(solo)
    first_probe = solo.all(AppendEntries)[-1].probe
    solo.raft.propose(b"x")
    acknowledge(solo, "b", probe=0)
    second = read(solo)
    acknowledge(solo, "b", probe=first_probe)
    assert (first, second) == ([2], [])
    acknowledge(solo, "b")
    assert (first, second) == ([2], [3])


def test_reordered_reply_does_not_withdraw_a_confirmation() -> None:
    solo = leader(5)
    results = read(solo)
    reply(solo, "b")
    reply(solo, "b", probe=0)
    acknowledge(solo, "c")
    assert results == [2]


def test_unconfirmed_reads_fail_in_order_after_an_election_timeout() -> None:
    solo = leader()
    first = read(solo)
    run_leader(solo, 0.5, "b", probe=0)
    second = read(solo)
    run_leader(solo, TIMEOUT_S - 0.52, "b", probe=0)
    connect(solo, "c")
    assert (first, second) == ([], [])
    assert solo.raft.wake_at() <= solo.now + 0.021
    run_leader(solo, 0.03, "b", probe=0)
    assert (first, second) == ([None], [])


def test_read_fails_if_the_new_leader_commits_nothing_for_an_election_timeout() -> None:
    solo = elected()
    first = read(solo)
    run_leader(solo, TIMEOUT_S - 0.15, "b", match=1)
    solo.now += 0.12
    second = read(solo)
    assert (first, wakes_in(solo)) == ([], 0.03)
    run_leader(solo, 0.04, "b", match=1)
    assert (first, second) == ([None], [None])


def test_confirmation_from_an_earlier_term_does_not_confirm_a_read() -> None:
    solo = leader()
    reply(solo, "b", probe=99)
    solo.deliver("b", PreVoteReply(2, granted=False, term=2))
    solo.become_leader()
    acknowledge(solo, "b")
    assert read(solo) == []


def test_new_voter_must_confirm_the_first_read() -> None:
    solo = SoloRaft(1).bootstrapped()
    solo.raft.change(ConfChange("x", "voter"))
    connect(solo, "x")
    for _ in range(2):
        acknowledge(solo, "x")
    results = read(solo)
    assert results == []
    acknowledge(solo, "x")
    assert results == [4]


def test_deposed_leader_fails_its_pending_reads() -> None:
    solo = leader()
    results = read(solo)
    solo.append("b", 2, (2, 1), [])
    solo.step()
    assert results == [None]


def test_leader_confirms_a_followers_read_or_reports_the_failure() -> None:
    solo = leader()
    solo.deliver("c", ReadIndexRequest(7))
    acknowledge(solo, "b")
    solo.deliver("c", ReadIndexRequest(8))
    solo.raft.stand_down()
    solo.step()
    assert solo.all(ReadIndexReply, "c") == [ReadIndexReply(7, 2), ReadIndexReply(8, 0)]


@pytest.mark.parametrize("solo_in_role", [leader, follower])
def test_new_read_asks_for_an_immediate_step(solo_in_role: Callable[[], SoloRaft]) -> None:
    solo = solo_in_role()
    read(solo, step=False)
    assert wakes_in(solo) == 0
    solo.step()
    assert solo.raft.wake_at() > solo.now + 0.04


# --- on a follower


def test_follower_does_not_answer_read_requests_of_other_peers() -> None:
    solo = follower()
    solo.deliver("c", ReadIndexRequest(7))
    assert solo.sent == [("c", ReadIndexReply(7, 0))]


def test_read_fails_at_once_without_a_leader() -> None:
    solo = SoloRaft().bootstrapped()
    results = read(solo, step=False)
    assert results == [None]
    solo.step()
    assert results == [None]


def test_waiting_reads_are_bounded() -> None:
    solo = follower(settings=replace(SMALL, waiting_reads=2))
    assert [read(solo, step=False) for _ in range(3)] == [[], [], [None]]


def test_read_that_begins_during_a_request_waits_for_the_next_request() -> None:
    solo = follower()
    first, second = read(solo), read(solo)
    assert solo.raft.wake_at() > solo.now + 0.5
    (request,) = solo.take(ReadIndexRequest, "b")
    for _ in range(2):
        solo.deliver("b", ReadIndexReply(request.request, 5))
        solo.step()
    assert (first, second) == ([5], [])
    (request,) = solo.take(ReadIndexRequest, "b")
    for _ in range(2):
        solo.deliver("b", ReadIndexReply(request.request, 0))
    solo.step()
    assert (first, second) == ([5], [None])
    assert solo.all(ReadIndexRequest) == []


def test_read_index_is_accepted_only_from_the_leader_that_was_asked() -> None:
    solo = follower()
    results = read(solo)
    solo.deliver("c", ReadIndexReply(solo.all(ReadIndexRequest)[0].request, 5))
    assert results == []


def test_reply_to_a_request_from_before_a_restart_is_ignored() -> None:
    before = follower()
    read(before)
    solo = restart(before)
    solo.append("b", 1, (1, 0), [])
    results = read(solo)
    solo.deliver("b", ReadIndexReply(before.all(ReadIndexRequest)[0].request, 5))
    assert results == []


def test_unanswered_request_fails_after_an_election_timeout() -> None:
    solo = follower()
    results = read(solo)
    assert solo.raft.wake_at() <= solo.raft.election_at
    wait_as_follower(solo, TIMEOUT_S - 0.05)
    assert (results, wakes_in(solo)) == ([], 0.05)
    wait_as_follower(solo, 0.06)
    assert results == [None]


def test_request_fails_when_the_leader_changes() -> None:
    solo = follower()
    results = read(solo)
    solo.append("c", 2, (1, 0), [])
    solo.step()
    assert results == [None]


def test_reads_fail_when_the_follower_loses_its_leader() -> None:
    solo = follower()
    requested, waiting = read(solo), read(solo)
    solo.deliver("c", PreVoteReply(2, granted=False, term=2))
    solo.step()
    assert (requested, waiting) == ([None], [None])


def test_request_fails_when_the_connection_to_the_leader_breaks() -> None:
    solo = follower()
    results = read(solo)
    solo.raft.disconnected("c")
    assert results == []
    solo.raft.disconnected("b")
    assert results == [None]


def test_request_fails_when_the_follower_becomes_the_only_voter_and_leads() -> None:
    solo = follower(2)
    append_config(solo, commit=False, b=None)
    results = read(solo)
    solo.deliver("b", TimeoutNow(1))
    solo.settle()
    assert (solo.raft.leading, results) == (True, [None])
