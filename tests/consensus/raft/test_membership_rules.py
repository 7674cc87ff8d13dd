"""Tests for when the leader changes the configuration or transfers leadership."""

from collections.abc import Mapping

import pytest

from quorate.consensus.protocol.members import ConfChange, ConfChangeRejection, RaftMember
from quorate.consensus.protocol.messages import AppendEntries, RequestVoteReply, TimeoutNow
from quorate.consensus.protocol.revocations import MAX_CREDENTIALS, Revocation, RevocationChange
from tests.consensus.raft.lab import SMALL
from tests.consensus.raft.scripted import (
    acknowledge,
    append_config,
    connect,
    elected,
    follower,
    leader,
    reply,
    run_leader,
)
from tests.consensus.raft.solo import SoloRaft


def leader_with_learners(*learners: str) -> SoloRaft:
    solo = leader()
    for learner in learners:
        solo.raft.change(ConfChange(learner, "voter"))
        acknowledge(solo, "b", "c")
        connect(solo, learner)
    solo.settle()
    return solo


def transfer_targets(solo: SoloRaft) -> set[str]:
    solo.step()
    return {to for to, message in solo.sent if message == TimeoutNow(solo.raft.term)}


# --- configuration changes


def test_new_leader_changes_nothing_before_it_has_committed_an_entry() -> None:
    solo = elected()
    assert solo.raft.change(ConfChange("x", "voter")) is None
    acknowledge(solo, "b")
    assert solo.raft.change(ConfChange("x", "voter")) == 3
    assert solo.all(AppendEntries)[-1].prev_index == 2


@pytest.mark.parametrize(
    ("peers", "responsive", "accepted"), [(3, "b", False), (4, "bc", True), (5, "bc", False), (5, "bcd", True)]
)
def test_voter_is_removed_only_if_a_majority_of_the_rest_responds(peers: int, responsive: str, accepted: bool) -> None:
    solo = leader(peers)
    run_leader(solo, SMALL.election_max_s + 0.1, *responsive)
    result = solo.raft.change(ConfChange("b", None))
    if accepted:
        assert result == 3
    else:
        assert isinstance(result, ConfChangeRejection)
        voters, silent = ("a, c", "c") if peers == 3 else ("a, c, d, e", "d, e")
        assert f"voters {voters} without a quorum, because {silent} cannot be reached" in result.detail


def test_new_leader_waits_for_silent_voters_before_it_rejects_a_change() -> None:
    solo = elected()
    acknowledge(solo, "b")
    assert solo.raft.change(ConfChange("b", None)) is None


def veto_voters(solo: SoloRaft) -> list[Mapping[str, str]]:
    """Reject every new set of voters, as a peer does while they lack large values. Return the rejected sets."""
    rejected: list[Mapping[str, str]] = []

    def reject(voters: Mapping[str, str]) -> bool:
        rejected.append(voters)
        return False

    solo.raft.confchange.allows_voters = reject
    return rejected


def test_removal_of_a_voter_waits_until_the_remaining_voters_are_allowed() -> None:
    solo = leader()
    rejected = veto_voters(solo)
    assert solo.raft.change(ConfChange("c", None)) is None
    assert rejected == [{"a": solo.raft.disk_id, "b": "disk of b"}]
    assert solo.raft.change(ConfChange("x", "nonvoter")) == 3


def test_promotion_waits_until_the_new_voters_are_allowed() -> None:
    solo = leader_with_learners("x")
    rejected = veto_voters(solo)
    run_leader(solo, 0.3, "b", "c", "x")
    assert "x" not in solo.raft.voters
    assert rejected[-1] == solo.raft.voters | {"x": "disk of x"}


def test_voter_with_a_replaced_disk_is_demoted_without_waiting() -> None:
    solo = leader()
    veto_voters(solo)
    connect(solo, "c", disk="new disk")
    run_leader(solo, 0.3, "b", "c", voter=False)
    assert solo.raft.config.members["c"].role == "learner"


def test_change_that_keeps_the_voters_does_not_need_responsive_voters() -> None:
    solo = leader()
    for peer in "bc":
        connect(solo, peer, disk="new disk")
    assert solo.raft.change(ConfChange("x", "nonvoter")) == 3


def test_revocations_change_one_at_a_time_and_only_within_the_limit() -> None:
    solo = leader()
    tokens = [Revocation("token", f"{number:x}", "", 0) for number in range(MAX_CREDENTIALS + 1)]
    assert solo.raft.change(RevocationChange((tokens[0],))) == 3
    assert solo.raft.change(RevocationChange((tokens[0],))) == 3
    assert solo.raft.change(RevocationChange((tokens[1],))) is None
    assert (list(solo.raft.config.revocations.values()), len(solo.raft.voters)) == (tokens[:1], 3)
    rejection = solo.raft.change(RevocationChange(tuple(tokens)))
    assert isinstance(rejection, ConfChangeRejection)
    assert (rejection.reason, rejection.detail[:7]) == ("too_many_revocations", "at most")


def test_address_of_a_member_that_never_connected_is_taken() -> None:
    solo = leader()
    solo.raft.change(ConfChange("x", "nonvoter", "host:1"))
    assert isinstance(solo.raft.change(ConfChange("y", "nonvoter", "host:1")), ConfChangeRejection)


# --- promotion


def test_learner_is_promoted_once_it_has_what_was_committed_an_election_timeout_ago() -> None:
    solo = leader_with_learners("x")
    for _ in range(3):
        solo.raft.propose(b"x")
    acknowledge(solo, "b")
    goal = solo.raft.commit_index
    run_leader(solo, 2 * SMALL.election_min_s + 0.22, "b")
    solo.raft.propose(b"x")
    acknowledge(solo, "b")
    run_leader(solo, SMALL.election_min_s + 0.05, "b")
    acknowledge(solo, "x", match=goal - 1)
    assert "x" not in solo.raft.voters
    reply(solo, "x", match=goal)
    solo.step()
    assert solo.raft.voters["x"] == "disk of x"
    assert solo.all(AppendEntries, "b")[-1].entries[-1][1] == solo.raft.config.index


@pytest.mark.parametrize("reconnected", [True, False])
def test_learner_is_not_promoted_without_a_reply_on_its_current_connection(reconnected: bool) -> None:
    solo = leader_with_learners("x")
    reply(solo, "x")
    solo.raft.disconnected("x")
    if reconnected:
        connect(solo, "x")
    solo.settle()
    assert "x" not in solo.raft.voters


def test_learners_are_promoted_one_at_a_time() -> None:
    solo = leader_with_learners("x", "y")
    acknowledge(solo, "x", "y")
    assert "".join(solo.raft.voters) == "abcx"
    acknowledge(solo, "b", "c")
    assert "".join(solo.raft.voters) == "abcxy"


def test_voter_that_has_not_received_its_promotion_is_not_demoted() -> None:
    solo = leader()
    acknowledge(solo, "b", voter=False)
    assert solo.raft.config.index == 0


@pytest.mark.parametrize("led_before", [True, False])
def test_new_leader_requires_a_learner_to_have_all_earlier_entries(led_before: bool) -> None:
    if led_before:
        solo = leader_with_learners("x")
        solo.deliver("b", RequestVoteReply(2, granted=False))
        solo.append("b", 2, (3, 1), [b"x"])
    else:
        solo = follower(entries=2)
        append_config(solo, commit=False, x=RaftMember("", "learner"))
        connect(solo, "x")
    solo.become_leader()
    acknowledge(solo, "b")
    acknowledge(solo, "x", match=3)
    assert "x" not in solo.raft.voters
    acknowledge(solo, "x", match=4)
    assert "x" in solo.raft.voters


# --- leadership transfer


def test_transfer_chooses_the_voter_with_the_longest_log() -> None:
    solo = leader(5)
    solo.raft.propose(b"x")
    acknowledge(solo, "d")
    assert solo.raft.transfer(None)
    assert transfer_targets(solo) == {"d"}


def test_transfer_goes_only_to_the_requested_voter_and_one_at_a_time() -> None:
    solo = leader()
    assert solo.raft.transfer("c")
    assert not solo.raft.transfer("b")
    assert transfer_targets(solo) == {"c"}


@pytest.mark.parametrize("target", ["b", "c", "x", "unknown", None])
def test_transfer_is_refused_without_a_connected_voter(target: str | None) -> None:
    solo = leader_with_learners("x")
    solo.raft.disconnected("b")
    connect(solo, "c", disk="new disk")
    assert not solo.raft.transfer(target)
    assert solo.raft.accepting


def test_transfer_is_abandoned_after_the_minimum_election_timeout() -> None:
    solo = leader()
    solo.raft.transfer("b")
    solo.now += SMALL.election_min_s - 0.02
    solo.step()
    assert not solo.raft.propose(b"x")
    assert solo.raft.change(ConfChange("x", "voter")) is None
    assert solo.raft.wake_at() - solo.now == pytest.approx(0.02, abs=0.001)
    solo.now += 0.03
    solo.step()
    assert solo.raft.accepting
    assert solo.raft.transfer("c")


def test_removed_leader_stays_until_its_successor_takes_over() -> None:
    solo = leader()
    solo.raft.change(ConfChange("a", None))
    acknowledge(solo, "b")
    assert transfer_targets(solo) == set()
    acknowledge(solo, "c")
    assert transfer_targets(solo) == {"b"}
    assert solo.raft.leading


def test_removed_leader_steps_down_if_no_voter_is_connected() -> None:
    solo = leader()
    solo.raft.change(ConfChange("a", None))
    solo.settle()
    for peer in "bc":
        reply(solo, peer)
        solo.raft.disconnected(peer)
    solo.step()
    assert (solo.raft.commit_index, solo.raft.leading) == (3, False)


def test_transfer_ends_with_the_term_even_if_the_leader_is_elected_again_at_once() -> None:
    solo = leader()
    solo.raft.transfer("b")
    solo.append("b", 2, (2, 1), [])
    solo.deliver("b", TimeoutNow(2))
    solo.settle()
    solo.deliver("b", RequestVoteReply(3, granted=True))
    solo.raft.compaction.request_snapshot()
    acknowledge(solo, "b", "c")
    assert solo.raft.accepting
    assert transfer_targets(solo) == set()
