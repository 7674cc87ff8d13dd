"""Tests for pre-votes, votes and terms in clusters of two to five voters."""

from itertools import pairwise

import pytest
from msgspec.structs import replace

from quorate.consensus.protocol.members import RaftMember
from quorate.consensus.protocol.messages import (
    AppendEntriesReply,
    BootstrapStatus,
    PreVote,
    PreVoteReply,
    RaftMessage,
    RequestVote,
    RequestVoteReply,
    SnapshotReply,
    TimeoutNow,
)
from tests.consensus.raft.lab import SMALL
from tests.consensus.raft.scripted import (
    CLUSTER_SIZES,
    append_config,
    campaign,
    connect,
    follower,
    hello,
    leader,
    restart,
    start_pre_vote,
)
from tests.consensus.raft.solo import SoloRaft

NEVER = float("inf")


def is_granted(solo: SoloRaft, sender: str, request: PreVote | RequestVote) -> bool:
    solo.deliver(sender, request)
    solo.settle()
    answers: list[PreVoteReply | RequestVoteReply] = [*solo.take(PreVoteReply, sender)]
    answers += solo.take(RequestVoteReply, sender)
    (answer,) = answers
    assert answer.term == solo.raft.term
    return answer.granted


def grant_pre_vote(solo: SoloRaft, sender: str, term: int) -> None:
    solo.deliver(sender, PreVoteReply(term, granted=True, term=solo.raft.term))
    solo.step()


def campaigns(solo: SoloRaft) -> bool:
    solo.sent.clear()
    solo.now += 2 * SMALL.election_max_s
    solo.step()
    return bool(solo.all(PreVote))


# --- counting


@pytest.mark.parametrize(("peers", "needed"), CLUSTER_SIZES)
def test_campaign_starts_after_pre_votes_from_exactly_a_majority(peers: int, needed: int) -> None:
    solo = follower(peers, entries=3)
    assert start_pre_vote(solo) == PreVote(2, 4, 1, f"disk of {solo.voters[-1]}")
    for peer in solo.voters[-needed:]:
        assert (solo.raft.role, solo.raft.term) == ("follower", 1)
        grant_pre_vote(solo, peer, 2)
        grant_pre_vote(solo, peer, 2)
    assert (solo.raft.role, solo.raft.term, solo.raft.leader) == ("candidate", 2, None)
    assert solo.all(RequestVote) == [], "the candidate's own vote is not flushed yet"
    solo.flush()
    assert solo.all(RequestVote) == [RequestVote(2, 4, 1, f"disk of {peer}") for peer in solo.voters[1:]]


@pytest.mark.parametrize(("peers", "needed"), CLUSTER_SIZES)
def test_candidate_wins_with_votes_from_exactly_a_majority(peers: int, needed: int) -> None:
    solo = SoloRaft(peers).bootstrapped()
    for term in (1, 2):
        campaign(solo)
        for peer in solo.voters[-needed:]:
            assert solo.raft.role == "candidate"
            solo.deliver(peer, RequestVoteReply(term, granted=True))
            solo.deliver(peer, RequestVoteReply(term, granted=True))
        assert (solo.raft.role, solo.raft.leader, solo.raft.term) == ("leader", "a", term)
        solo.now += 2 * SMALL.election_max_s
        solo.settle()


@pytest.mark.parametrize("peers", [2, 3, 4, 5])
def test_candidate_that_is_being_removed_does_not_count_its_own_vote(peers: int) -> None:
    solo = follower(peers)
    append_config(solo, commit=False, a=None)
    majority = solo.voters[1 : (peers - 1) // 2 + 2]
    start_pre_vote(solo)
    for peer in majority:
        assert solo.raft.term == 1
        grant_pre_vote(solo, peer, 2)
    solo.settle()
    assert len(solo.all(RequestVote)) == peers - 1
    for peer in majority:
        assert solo.raft.role == "learner"
        solo.deliver(peer, RequestVoteReply(2, granted=True))
    assert solo.raft.role == "leader"


@pytest.mark.parametrize("peers", [3, 5])
def test_denied_and_outdated_answers_are_not_counted(peers: int) -> None:
    solo = follower(peers)
    start_pre_vote(solo)
    for peer in solo.voters[1:]:
        solo.deliver(peer, PreVoteReply(2, granted=False, term=1))
        grant_pre_vote(solo, peer, 1)
    assert solo.raft.term == 1
    campaign(solo)
    for peer in solo.voters[1:]:
        solo.deliver(peer, RequestVoteReply(2, granted=False))
        solo.deliver(peer, RequestVoteReply(1, granted=True))
    assert solo.raft.role == "candidate"


def test_votes_from_different_terms_do_not_add_up() -> None:
    solo = follower(5)
    for term, voter in ((2, "b"), (3, "c")):
        campaign(solo)
        solo.deliver(voter, RequestVoteReply(term, granted=True))
    assert solo.raft.role == "candidate"


def test_voter_with_replaced_disk_is_not_counted() -> None:
    solo = follower()
    connect(solo, "c", disk="new disk")
    start_pre_vote(solo)
    grant_pre_vote(solo, "c", 2)
    assert solo.raft.term == 1
    grant_pre_vote(solo, "b", 2)
    solo.deliver("c", RequestVoteReply(2, granted=True))
    assert solo.raft.role == "candidate"


def test_candidate_that_found_a_leader_ignores_late_votes() -> None:
    solo = follower()
    campaign(solo)
    solo.append("b", 2, (1, 0), [])
    solo.deliver("c", RequestVoteReply(2, granted=True))
    assert (solo.raft.role, solo.raft.leader) == ("follower", "b")


@pytest.mark.parametrize("granted_first", [True, False])
def test_contact_with_the_leader_cancels_a_pre_vote(granted_first: bool) -> None:
    solo = follower()
    start_pre_vote(solo)
    if granted_first:
        solo.deliver("c", PreVoteReply(2, granted=True, term=1))
    solo.append("b", 1, (1, 0), [])
    if not granted_first:
        grant_pre_vote(solo, "c", 2)
    assert campaigns(solo)
    assert solo.raft.term == 1


def test_pre_vote_is_void_once_the_term_has_changed() -> None:
    solo = follower()
    start_pre_vote(solo)
    solo.deliver("b", PreVoteReply(2, granted=True, term=2))
    solo.settle()
    grant_pre_vote(solo, "c", 2)
    assert campaigns(solo)
    assert solo.raft.term == 2


def test_new_cluster_holds_a_pre_vote_even_after_contact_with_a_leader() -> None:
    solo = SoloRaft().bootstrapped()
    for _ in range(2):
        grant_pre_vote(solo, "b", 1)
        grant_pre_vote(solo, "c", 1)
        solo.append("b", 0, (1, 0), [])
    assert campaigns(solo)
    assert solo.raft.term == 0


def test_lost_pre_vote_is_retried_after_an_election_timeout() -> None:
    solo = follower()
    assert solo.raft.wake_at() == solo.raft.election_at
    start_pre_vote(solo)
    retry_at = solo.raft.wake_at()
    assert SMALL.election_min_s - 0.01 < retry_at - solo.now < SMALL.election_max_s
    for now, requests in ((retry_at - 0.01, 1), (retry_at + 0.01, 2)):
        solo.now = now
        solo.step()
        assert len(solo.all(PreVote, "b")) == requests


# --- granting


@pytest.mark.parametrize("kind", [PreVote, RequestVote])
@pytest.mark.parametrize(
    ("last_index", "last_term", "granted"), [(3, 2, True), (4, 2, True), (2, 3, True), (2, 2, False), (9, 1, False)]
)
def test_logs_are_compared_by_term_and_then_by_index(
    kind: type[PreVote | RequestVote], last_index: int, last_term: int, granted: bool
) -> None:
    solo = follower(entries=1)
    solo.append("b", 2, (2, 1), [b"x"])
    solo.now += SMALL.election_min_s + 0.01
    assert is_granted(solo, "c", kind(5, last_index, last_term)) is granted
    assert solo.raft.term == (5 if kind is RequestVote else 2)


def test_pre_vote_is_granted_only_for_a_higher_term_and_never_by_the_leader() -> None:
    solo = follower()
    solo.now += SMALL.election_min_s + 0.01
    assert not is_granted(solo, "c", PreVote(1, 9, 1))
    solo.deliver("c", PreVote(7, 9, 1))
    assert solo.take(PreVoteReply) == [PreVoteReply(7, granted=True, term=1)]
    assert not is_granted(leader(), "c", PreVote(7, 9, 1))


def test_peer_votes_for_one_candidate_per_term_even_after_a_restart() -> None:
    solo = follower()
    assert is_granted(solo, "b", RequestVote(2, 1, 0))
    for _ in range(2):
        assert not is_granted(solo, "c", RequestVote(2, 9, 1))
        assert not is_granted(solo, "b", RequestVote(1, 9, 1))
        assert is_granted(solo, "b", RequestVote(2, 1, 0))
        solo = restart(solo)
    assert is_granted(solo, "c", RequestVote(3, 9, 1))


def test_candidate_keeps_its_own_vote_after_a_restart() -> None:
    solo = follower()
    campaign(solo)
    assert not is_granted(solo, "c", RequestVote(2, 9, 1))
    assert not is_granted(restart(solo), "c", RequestVote(2, 9, 1))


def test_vote_is_sent_only_after_it_is_flushed_and_postpones_the_voters_own_campaign() -> None:
    solo = follower()
    solo.now += SMALL.election_max_s
    for _ in range(2):
        solo.deliver("c", RequestVote(2, 1, 0))
        solo.step()
    assert solo.sent == []
    solo.flush()
    assert solo.sent == [("c", RequestVoteReply(2, granted=True))] * 2


@pytest.mark.parametrize("kind", [PreVote, RequestVote])
def test_learner_votes_only_if_the_candidate_lists_it_as_a_voter(kind: type[PreVote | RequestVote]) -> None:
    solo = follower()
    append_config(solo, commit=True, a=RaftMember("", "learner"))
    solo.now += SMALL.election_max_s
    assert not is_granted(solo, "c", kind(2, 9, 1, "old disk"))
    assert is_granted(solo, "c", kind(2, 9, 1, solo.raft.disk_id))


@pytest.mark.parametrize("kind", [PreVote, RequestVote])
def test_voter_denies_a_candidate_if_neither_configuration_lists_both(kind: type[PreVote | RequestVote]) -> None:
    solo = follower()
    connect(solo, "c", disk="new disk")
    solo.now += SMALL.election_min_s + 0.01
    assert not is_granted(solo, "c", kind(2, 9, 1, "old disk"))
    assert solo.raft.term == 1


# --- terms


@pytest.mark.parametrize(
    "message",
    [
        PreVoteReply(2, granted=True, term=5),
        RequestVoteReply(5, granted=True),
        RequestVoteReply(5, granted=False),
        RequestVote(5, 1, 0),
        AppendEntriesReply(5, False, 0, True, 0, 0, 0),
        SnapshotReply(5, 0, 0, True, 0, 0),
    ],
    ids=lambda message: type(message).__name__,
)
def test_leader_adopts_and_persists_a_higher_term(message: RaftMessage) -> None:
    solo = leader()
    solo.deliver("b", message)
    solo.settle()
    assert (solo.raft.role, solo.raft.term, solo.raft.leader) == ("follower", 5, None)
    assert solo.raft.counters.stale_terms == 0
    assert restart(solo).raft.term == 5
    assert is_granted(solo, "c", RequestVote(5, 9, 1))


@pytest.mark.parametrize(("sender", "term", "obeyed"), [("b", 1, True), ("c", 1, False), ("b", 0, False)])
def test_timeout_now_is_obeyed_only_from_the_current_leader(sender: str, term: int, obeyed: bool) -> None:
    solo = follower()
    solo.deliver(sender, TimeoutNow(term))
    solo.step()
    assert solo.raft.role == ("candidate" if obeyed else "follower")


# --- eligibility


def test_candidate_that_stood_down_accepts_no_proposal_if_it_still_wins() -> None:
    solo = follower()
    campaign(solo)
    solo.raft.stand_down()
    solo.deliver("b", RequestVoteReply(2, granted=True))
    assert not solo.raft.propose(b"x")


def test_peer_votes_only_once_it_has_bootstrapped() -> None:
    solo = SoloRaft()
    connect(solo, "b")
    solo.deliver("b", RequestVote(5, 9, 1, solo.raft.disk_id))
    assert solo.raft.term == 0
    disks = {"a": solo.raft.disk_id, "b": "disk of b", "c": "disk of c"}
    solo.deliver("b", BootstrapStatus("existing", "disk of b", disks))
    assert is_granted(solo, "b", RequestVote(5, 9, 1))


def test_restarted_peer_is_silent_until_its_incarnation_is_flushed() -> None:
    solo = SoloRaft(disk=follower().disk, settle=False)
    connect(solo, "b")
    solo.deliver("b", RequestVote(5, 9, 1))
    assert (solo.raft.term, solo.raft.wake_at()) == (1, NEVER)
    solo.flush()
    solo.now += 2 * SMALL.election_max_s
    solo.step()
    assert solo.all(PreVote)


def test_peer_that_stood_down_never_campaigns() -> None:
    solo = follower()
    solo.raft.stand_down()
    solo.deliver("b", TimeoutNow(1))
    assert not campaigns(solo)
    assert (solo.raft.term, solo.raft.leader, solo.raft.wake_at()) == (1, "b", NEVER)


@pytest.mark.parametrize("member", [None, RaftMember("", "nonvoter"), RaftMember("other disk")])
def test_former_voter_campaigns_until_its_demotion_is_committed(member: RaftMember | None) -> None:
    solo = follower()
    index = append_config(solo, commit=False, a=member)
    solo.deliver("b", TimeoutNow(1))
    assert campaigns(solo)
    assert campaigns(restart(solo))
    assert (solo.raft.term, solo.raft.removed) == (1, False)
    solo.append("b", 1, (index, 1), [], commit=index)
    solo.settle()
    assert not campaigns(solo)
    append_config(solo, commit=False, x=RaftMember("", "learner"))
    for peer in (solo, restart(solo)):
        assert not campaigns(peer)
        assert (peer.raft.wake_at(), peer.raft.removed) == (NEVER, member is None)


@pytest.mark.parametrize(
    ("member", "kind"),
    [(None, "removed"), (RaftMember("", "nonvoter"), "restarted"), (RaftMember("other disk"), "learner")],
)
def test_committed_role_is_reported_after_a_restart(member: RaftMember | None, kind: str) -> None:
    solo = follower()
    append_config(solo, commit=True, a=member)
    assert restart(solo).recovery.kind == kind


def test_voter_still_campaigns_after_a_committed_change_to_another_member() -> None:
    solo = follower(5)
    append_config(solo, commit=True, e=None)
    append_config(solo, commit=False, a=None)
    assert campaigns(solo)


def test_delayed_handshake_with_a_replaced_disk_id_is_rejected() -> None:
    solo = follower()
    assert solo.raft.on_hello(hello(solo, "c", disk="disk of c.7")) is None
    assert "has replaced the disk ID" in (solo.raft.on_hello(hello(solo, "c")) or "")
    assert solo.raft.on_hello(hello(solo, "c", incarnation=2)) is None


def test_pre_vote_that_is_won_after_the_peers_removal_is_committed_starts_no_campaign() -> None:
    solo = follower()
    index = append_config(solo, commit=False, a=None)
    solo.append("b", 1, (index, 1), [], commit=index)
    start_pre_vote(solo)
    for peer in "bc":
        grant_pre_vote(solo, peer, 2)
    assert (solo.raft.removed, solo.raft.term) == (True, 1)


def test_only_remaining_voter_leads_at_once_after_a_restart() -> None:
    solo = follower(2)
    append_config(solo, commit=True, b=None)
    assert restart(solo).raft.leading


def test_restarted_voter_waits_for_an_election_timeout() -> None:
    solo = restart(follower())
    assert solo.raft.wake_at() > solo.now + SMALL.election_min_s - 0.01
    assert solo.raft.election_at == solo.raft.wake_at()
    assert not solo.raft.busy


def test_unknown_candidate_cannot_connect_while_the_leader_is_active() -> None:
    solo = follower()
    solo.now += 10 * SMALL.election_max_s
    solo.append("b", 1, (1, 0), [])
    assert solo.raft.on_hello(replace(hello(solo, "x"), config=9)) is not None


def test_committed_role_is_saved_once() -> None:
    solo = follower(5, entries=1)
    committed = append_config(solo, commit=True, e=None)
    solo.append("b", 1, (committed, 1), [b"x"])
    append_config(solo, commit=False, d=None)
    solo.append("b", 1, (committed + 1, 1), [], commit=committed + 1)
    solo.step()
    assert (solo.raft.commit_index, solo.raft.gate.flushing) == (committed + 1, False)


def test_peer_that_was_never_a_member_is_not_reported_as_removed() -> None:
    solo = SoloRaft()
    disks = {peer: f"disk of {peer}" for peer in "bc"}
    assert solo.raft.on_hello(replace(hello(solo, "b"), bootstrap_id="existing", disks=disks)) is None
    solo.settle()
    assert restart(solo).recovery.kind == "learner"


def test_first_handshake_without_an_address_keeps_the_contacts_version() -> None:
    solo = SoloRaft()
    version = solo.raft.contacts.version
    connect(solo, "b")
    assert solo.raft.contacts.version == version


def test_new_address_in_a_handshake_changes_the_contacts_version() -> None:
    solo = follower()
    versions = [solo.raft.contacts.version]
    for address in ("", "host:1", "host:1", "host:2"):
        connect(solo, "c", address=address)
        versions.append(solo.raft.contacts.version)
        assert solo.raft.address_of("c") == address
    assert [later > earlier for earlier, later in pairwise(versions)] == [False, True, False, True]


def change_term_or_vote(solo: SoloRaft, cause: str) -> None:
    """Start the flush of term 2 on a follower that has lost its leader."""
    start_pre_vote(solo)
    messages: dict[str, RaftMessage] = {
        "campaign": PreVoteReply(2, granted=True, term=1),
        "vote": RequestVote(2, 1, 0, solo.raft.disk_id),
        "reply": PreVoteReply(2, granted=False, term=2),
    }
    solo.deliver("b", messages[cause])
    solo.step()
    assert solo.raft.term == 2
    solo.sent.clear()


def grants_pre_vote(solo: SoloRaft) -> bool:
    solo.deliver("c", PreVote(3, 1, 0, solo.raft.disk_id))
    return solo.take(PreVoteReply)[-1].granted


@pytest.mark.parametrize("cause", ["campaign", "vote", "reply"])
def test_peer_stays_out_of_pre_votes_until_a_timeout_after_a_slow_flush_of_its_term(cause: str) -> None:
    solo = follower()
    change_term_or_vote(solo, cause)
    solo.now += 1.5 * SMALL.election_max_s
    solo.step()
    assert not grants_pre_vote(solo)
    assert solo.raft.wake_at() == NEVER
    solo.settle()
    solo.now += 0.99 * SMALL.election_min_s
    solo.step()
    assert not grants_pre_vote(solo)
    assert not solo.take(PreVote)
    solo.now += 0.02 * SMALL.election_min_s
    assert grants_pre_vote(solo)
    assert start_pre_vote(solo).term == 3


@pytest.mark.parametrize("cause", ["campaign", "vote", "reply"])
def test_peer_grants_pre_votes_directly_after_a_fast_flush_of_its_term(cause: str) -> None:
    solo = follower()
    change_term_or_vote(solo, cause)
    solo.now += 0.9 * SMALL.heartbeat_s
    solo.settle()
    assert grants_pre_vote(solo)
