"""Count the ballots of an application-level vote.

Invariant: a decision is final. A vote is decided early only if no outstanding ballot could change the result.
"""

from typing import Literal, NamedTuple

VoteRule = Literal["majority", "weighted", "unanimous"]
"""`majority` counts voters equally, `weighted` counts their weights, and `unanimous` fails on any "no"."""
Choice = Literal["yes", "no", "abstain"]
VoteDecision = Literal["accepted", "rejected", "undecided"]


class Tally(NamedTuple):
    """The total voter weight for each choice."""

    yes: int
    no: int
    abstained: int
    total: int
    is_veto_missing: bool = False
    """Whether a voter with a veto has yet to vote."""

    @property
    def voted(self) -> int:
        return self.yes + self.no + self.abstained

    @property
    def missing(self) -> int:
        return self.total - self.voted


def default_quorum(rule: VoteRule, total: int) -> int:
    """Return the default quorum: all voters for `unanimous`, and otherwise more than half."""
    return total if rule == "unanimous" else total // 2 + 1


def decide_vote(rule: VoteRule, quorum: int, tally: Tally, *, is_over: bool) -> VoteDecision | None:
    """Return the decision, or None if outstanding ballots could change it. `is_over` means that voting has closed."""
    if is_over or not tally.missing:
        return _final_decision(rule, quorum, tally)
    if rule == "unanimous" and tally.no:
        return "rejected"
    if tally.voted < quorum:
        return None
    if rule != "unanimous" and tally.yes > tally.no + tally.missing and not tally.is_veto_missing:
        return "accepted"
    if rule != "unanimous" and tally.no >= tally.yes + tally.missing:
        return "rejected"
    return None


def _final_decision(rule: VoteRule, quorum: int, tally: Tally) -> VoteDecision:
    if tally.no and rule == "unanimous":
        return "rejected"
    if tally.voted < quorum:
        return "undecided"
    return "accepted" if tally.yes > tally.no else "rejected"
