"""Votes in the replicated state, and the counting beside a model that tries everything that may still come."""

from itertools import product
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.consensus.protocol.commands import CastVote, CloseVote, OpenVote
from quorate.consensus.protocol.commands.votes import Voter
from quorate.scheduling.policy.votes import Choice, Tally, VoteRule, decide_vote, default_quorum
from tests.consensus.fsm.harness import LogHarness, check_invariants

RETENTION_MS = 60_000


@pytest.fixture
def log() -> LogHarness:
    return LogHarness()


def proposal(voters: str = "abc", rule: VoteRule = "majority", **more: Any) -> OpenVote:
    """Voters in capitals weigh 5."""
    named = tuple([Voter(one.lower(), 5 if one.isupper() else 1, one in more.get("veto", "")) for one in voters])
    return OpenVote(
        "default", "plan", more.get("value", b"1"), named, rule, more.get("quorum", 0), 10_000, RETENTION_MS
    )


def propose(log: LogHarness, voters: str = "abc", rule: VoteRule = "majority", **more: Any) -> str:
    return log.done(proposal(voters, rule, **more))[1]


def cast(log: LogHarness, voter: str, choice: Choice = "yes") -> str:
    return log.done(CastVote("default", "plan", voter, choice))[1]


def test_it_is_accepted_as_soon_as_no_missing_vote_could_change_it(log: LogHarness) -> None:
    propose(log)
    assert [cast(log, "a"), cast(log, "b")] == ["open", "accepted"]
    assert log.kinds() == ["accepted"]
    log.rejected(CastVote("default", "plan", "c", "no"), "decided", "name")
    check_invariants(log.machine)


def test_a_voter_votes_once(log: LogHarness) -> None:
    propose(log)
    cast(log, "a")
    assert cast(log, "a") == "open"
    log.rejected(CastVote("default", "plan", "a", "no"), "voted", "choice")
    log.rejected(CastVote("default", "plan", "x", "no"), "no_voter", "voter")


def test_weights_count_where_they_are_to(log: LogHarness) -> None:
    propose(log, "Abc", "weighted")
    assert cast(log, "a", "no") == "rejected"


def test_one_against_it_is_enough_where_all_have_to_agree(log: LogHarness) -> None:
    propose(log, rule="unanimous")
    assert [cast(log, "a"), cast(log, "b", "no")] == ["open", "rejected"]


def test_a_veto_stops_it_at_once(log: LogHarness) -> None:
    propose(log, "abcde", veto="e")
    assert cast(log, "e", "no") == "rejected"


def test_nothing_is_accepted_before_whoever_has_a_veto_has_voted_or_time_is_over(log: LogHarness) -> None:
    propose(log, "abcde", veto="e")
    assert [cast(log, one) for one in "abcd"] == ["open"] * 4
    assert cast(log, "e", "no") == "rejected"


def test_a_veto_that_nobody_used_in_time_stops_nothing(log: LogHarness) -> None:
    propose(log, "abcde", veto="e")
    for one in "abcd":
        cast(log, one)
    log.wait(10_000)
    assert log.kinds() == ["accepted"]


def test_when_time_is_over_what_was_cast_decides_if_it_is_enough(log: LogHarness) -> None:
    propose(log, "abcde", quorum=2)
    cast(log, "a")
    cast(log, "b", "abstain")
    log.wait(10_000)
    assert log.kinds() == ["accepted"]


def test_without_a_quorum_nothing_is_decided(log: LogHarness) -> None:
    propose(log)
    cast(log, "a")
    assert log.done(CloseVote("default", "plan", "ann"))[1] == "undecided"
    check_invariants(log.machine)


def test_who_asks_late_is_told_for_a_while(log: LogHarness) -> None:
    propose(log)
    cast(log, "a")
    cast(log, "b")
    log.wait(RETENTION_MS - 10)
    assert propose(log) == "accepted"
    log.rejected(proposal(value=b"2"), "exists", "name")
    log.wait(10)
    log.rejected(CastVote("default", "plan", "a", "yes"), "not_found", "name")
    assert log.machine.live_bytes == 0
    assert propose(log, value=b"2") == "open"


@pytest.mark.parametrize(("voters", "quorum", "field"), [("aab", 0, "voters"), ("abc", 4, "quorum")])
def test_a_vote_that_nobody_could_decide_is_refused(log: LogHarness, voters: str, quorum: int, field: str) -> None:
    log.rejected(proposal(voters, quorum=quorum), "malformed", field)


CHOICES = ("yes", "no", "abstain")


@given(
    st.sampled_from(["majority", "unanimous"]),
    st.lists(st.sampled_from([*CHOICES, ""]), min_size=1, max_size=6),
    st.integers(0, 6),
)
def test_an_early_decision_is_what_all_possible_ends_agree_on(rule: VoteRule, votes: list[str], quorum: int) -> None:
    """Each missing voter may vote as it likes, or not at all."""
    total = len(votes)
    quorum = min(quorum, total) or default_quorum(rule, total)

    def tally(cast: list[str]) -> Tally:
        return Tally(cast.count("yes"), cast.count("no"), cast.count("abstain"), total)

    missing = votes.count("")
    known = [vote for vote in votes if vote]
    ends = {
        decide_vote(rule, quorum, tally([*known, *more]), is_over=True)
        for more in product([*CHOICES, ""], repeat=missing)
    }
    early = decide_vote(rule, quorum, tally(known), is_over=False)
    assert (early is None) == (len(ends) > 1)
    assert early is None or {early} == ends
