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
    is_final = is_over or not tally.missing
    if rule == "unanimous" and tally.no:
        return "rejected"
    if tally.voted < quorum:
        return "undecided" if is_final else None
    if is_final:
        return "accepted" if tally.yes > tally.no else "rejected"
    if rule != "unanimous" and tally.yes > tally.no + tally.missing and not tally.is_veto_missing:
        return "accepted"
    return "rejected" if rule != "unanimous" and tally.no >= tally.yes + tally.missing else None
