"""Tests for application-level votes."""

from itertools import product
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.consensus.protocol.commands import CastVote, CloseVote, OpenVote
from quorate.consensus.protocol.commands.coordination import Voter
from quorate.scheduling.policy.votes import Choice, Tally, VoteRule, decide_vote, default_quorum
from tests.consensus.fsm.harness import LogHarness, check_invariants

RETENTION_MS = 60_000


@pytest.fixture
def log() -> LogHarness:
    return LogHarness()


def proposal(voters: str = "abc", rule: VoteRule = "majority", **overrides: Any) -> OpenVote:
    """Build an `OpenVote` command. Voters given in uppercase have weight 5."""
    named = tuple(
        [Voter(name.lower(), 5 if name.isupper() else 1, name in overrides.get("veto", "")) for name in voters]
    )
    return OpenVote(
        "default", "plan", overrides.get("value", b"1"), named, rule, overrides.get("quorum", 0), 10_000, RETENTION_MS
    )


def propose(log: LogHarness, voters: str = "abc", rule: VoteRule = "majority", **overrides: Any) -> str:
    return log.done(proposal(voters, rule, **overrides))[1]


def cast(log: LogHarness, voter: str, choice: Choice = "yes") -> str:
    return log.done(CastVote("default", "plan", voter, choice))[1]


def test_proposal_is_accepted_as_soon_as_remaining_ballots_cannot_defeat_it(log: LogHarness) -> None:
    propose(log)
    assert [cast(log, "a"), cast(log, "b")] == ["open", "accepted"]
    assert log.kinds() == ["accepted"]
    log.rejected(CastVote("default", "plan", "c", "no"), "decided", "name")
    check_invariants(log.machine)


def test_voter_cannot_change_ballot(log: LogHarness) -> None:
    propose(log)
    cast(log, "a")
    assert cast(log, "a") == "open"
    log.rejected(CastVote("default", "plan", "a", "no"), "already_voted", "choice")
    log.rejected(CastVote("default", "plan", "x", "no"), "unknown_voter", "voter")


def test_weighted_rule_uses_voter_weights(log: LogHarness) -> None:
    propose(log, "Abc", "weighted")
    assert cast(log, "a", "no") == "rejected"


def test_single_no_ballot_rejects_proposal_that_requires_unanimity(log: LogHarness) -> None:
    propose(log, rule="unanimous")
    assert [cast(log, "a"), cast(log, "b", "no")] == ["open", "rejected"]


def test_veto_rejects_proposal_immediately(log: LogHarness) -> None:
    propose(log, "abcde", veto="e")
    assert cast(log, "e", "no") == "rejected"


def test_vote_stays_open_until_veto_holder_votes(log: LogHarness) -> None:
    propose(log, "abcde", veto="e")
    assert [cast(log, name) for name in "abcd"] == ["open"] * 4
    assert cast(log, "e", "no") == "rejected"


def test_proposal_is_accepted_at_timeout_if_veto_holder_has_not_voted(log: LogHarness) -> None:
    propose(log, "abcde", veto="e")
    for name in "abcd":
        cast(log, name)
    log.wait(10_000)
    assert log.kinds() == ["accepted"]


def test_vote_is_decided_at_timeout_by_ballots_cast_so_far_if_they_form_a_quorum(log: LogHarness) -> None:
    propose(log, "abcde", quorum=2)
    cast(log, "a")
    cast(log, "b", "abstain")
    log.wait(10_000)
    assert log.kinds() == ["accepted"]


def test_vote_without_quorum_is_undecided(log: LogHarness) -> None:
    propose(log)
    cast(log, "a")
    assert log.done(CloseVote("default", "plan", "ann"))[1] == "undecided"
    check_invariants(log.machine)


def test_vote_result_is_readable_until_retention_period_ends(log: LogHarness) -> None:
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
def test_invalid_voters_or_quorum_are_rejected(log: LogHarness, voters: str, quorum: int, field: str) -> None:
    log.rejected(proposal(voters, quorum=quorum), "malformed", field)


CHOICES = ("yes", "no", "abstain")


@given(
    st.sampled_from(["majority", "unanimous"]),
    st.lists(st.sampled_from([*CHOICES, ""]), min_size=1, max_size=6),
    st.integers(0, 6),
)
def test_vote_is_decided_early_only_if_missing_ballots_cannot_change_the_result(
    rule: VoteRule, votes: list[str], quorum: int
) -> None:
    total = len(votes)
    quorum = min(quorum, total) or default_quorum(rule, total)

    def tally(cast: list[str]) -> Tally:
        return Tally(cast.count("yes"), cast.count("no"), cast.count("abstain"), total)

    missing = votes.count("")
    known = [vote for vote in votes if vote]
    ends = {
        decide_vote(rule, quorum, tally([*known, *overrides]), is_over=True)
        for overrides in product([*CHOICES, ""], repeat=missing)
    }
    early = decide_vote(rule, quorum, tally(known), is_over=False)
    assert (early is None) == (len(ends) > 1)
    assert early is None or {early} == ends
