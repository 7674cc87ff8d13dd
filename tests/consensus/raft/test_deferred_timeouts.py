"""Tests for the grace period during which a peer does not treat silence as a failure."""

from quorate.consensus.protocol.messages import PreVote, RequestVote, TimeoutNow
from quorate.consensus.raft.raft import MAX_SILENT_TIMEOUTS
from tests.consensus.raft.lab import SMALL
from tests.consensus.raft.scripted import elected, follower, reply, run_leader
from tests.consensus.raft.solo import SoloRaft

TIMEOUT_S = SMALL.election_max_s


def follower_with_grace(grace_s: float) -> SoloRaft:
    solo = follower(entries=1)
    solo.raft.defer_timeouts(solo.now + grace_s)
    return solo


def advance(solo: SoloRaft, seconds: float) -> None:
    solo.now += seconds
    solo.settle()


def test_follower_campaigns_only_after_the_grace_period() -> None:
    solo = follower_with_grace(2 * TIMEOUT_S)
    advance(solo, 1.5 * TIMEOUT_S)
    assert not solo.take(PreVote)
    advance(solo, TIMEOUT_S)
    assert solo.take(PreVote)


def test_repeated_stalls_cannot_prevent_an_election() -> None:
    solo = follower_with_grace(1_000.0)
    advance(solo, MAX_SILENT_TIMEOUTS * TIMEOUT_S + 0.01)
    assert solo.take(PreVote)


def test_follower_does_not_wait_for_a_disconnected_leader() -> None:
    solo = follower_with_grace(2 * TIMEOUT_S)
    solo.raft.disconnected("b")
    advance(solo, 1.1 * TIMEOUT_S)
    assert solo.take(PreVote)


def test_grace_period_does_not_delay_a_leadership_transfer() -> None:
    solo = follower_with_grace(2 * TIMEOUT_S)
    solo.deliver("b", TimeoutNow(1))
    solo.settle()
    assert solo.take(RequestVote)


def test_leader_steps_down_only_after_the_grace_period() -> None:
    solo = elected()
    solo.raft.defer_timeouts(solo.now + 2 * TIMEOUT_S)
    advance(solo, 1.5 * TIMEOUT_S)
    roles = [solo.raft.role]
    advance(solo, TIMEOUT_S)
    assert [*roles, solo.raft.role] == ["leader", "follower"]


def test_postponed_election_is_checked_again_after_one_to_two_heartbeats() -> None:
    solo = follower_with_grace(2.5 * TIMEOUT_S)
    solo.raft.defer_timeouts(solo.now)
    advance(solo, TIMEOUT_S)
    delays = []
    for _ in range(6):
        delays.append(solo.raft.wake_at() - solo.now)
        advance(solo, delays[-1] + 0.001)
    assert not solo.take(PreVote)
    assert 0.99 * SMALL.heartbeat_s < min(delays) < max(delays) < 2 * SMALL.heartbeat_s


def test_follower_without_a_leader_does_not_wait() -> None:
    solo = follower_with_grace(2 * TIMEOUT_S)
    solo.deliver("c", RequestVote(2, 0, 0))
    solo.settle()
    advance(solo, 1.1 * TIMEOUT_S)
    assert solo.take(PreVote)


def test_leader_commits_during_a_grace_period() -> None:
    solo = elected()
    solo.raft.defer_timeouts(solo.now + 2 * TIMEOUT_S)
    reply(solo, "b")
    advance(solo, TIMEOUT_S - 1.5 * SMALL.heartbeat_s)
    assert solo.raft.commit_index == 2


def test_repeated_stalls_cannot_keep_an_isolated_leader_in_office() -> None:
    solo = elected()
    solo.raft.defer_timeouts(solo.now + 1_000.0)
    run_leader(solo, MAX_SILENT_TIMEOUTS * TIMEOUT_S - 0.2)
    roles = [solo.raft.role]
    run_leader(solo, 0.4)
    assert [*roles, solo.raft.role] == ["leader", "follower"]
