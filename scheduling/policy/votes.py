"""How votes are counted.

Law: what is decided is decided for good: an early decision is one that no vote still missing could change.
"""

from typing import Literal, NamedTuple

VoteRule = Literal["majority", "weighted", "unanimous"]
"""`majority`: each voter counts the same. `weighted`: by weight. `unanimous`: nobody may be against it."""
Choice = Literal["yes", "no", "abstain"]
VoteDecision = Literal["accepted", "rejected", "undecided"]


class Tally(NamedTuple):
    """Weights."""

    yes: int
    no: int
    abstained: int
    total: int
    is_veto_missing: bool = False
    """Somebody whose no alone rejects it has not voted."""

    @property
    def voted(self) -> int:
        return self.yes + self.no + self.abstained

    @property
    def missing(self) -> int:
        return self.total - self.voted


def default_quorum(rule: VoteRule, total: int) -> int:
    """More than half of all, and for unanimity all."""
    return total if rule == "unanimous" else total // 2 + 1


def decide_vote(rule: VoteRule, quorum: int, tally: Tally, *, is_over: bool) -> VoteDecision | None:
    """None: votes that are still missing matter. is_over: none will come any more."""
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
