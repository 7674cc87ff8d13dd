"""What is decided is what the votes say.

Laws:
- A decision before time is over is one that no vote still missing could change: all that could come are tried.
- When time is over, it is decided by what was cast until then.
- All who are told are told the same, and it is what the story tells.
"""

from itertools import product

from quorate.consensus.protocol.commands import CastVote, OpenVote
from quorate.consensus.protocol.events import BarrierEvent
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation

CHOICES = ("yes", "no", "abstain")


class _VoteModel:
    def __init__(self, asked: OpenVote, elapsed: int) -> None:
        self.proposal = asked
        self.expires_at_ms = elapsed + asked.timeout_ms
        self.cast: dict[str, str] = {}
        self.decided = ""

    def outcome(self, cast: dict[str, str]) -> str:
        """If no more come."""
        asked, by_weight = self.proposal, self.proposal.rule == "weighted"
        weights = {voter.name: voter.weight if by_weight else 1 for voter in asked.voters}
        sums = {choice: sum(weights[name] for name, one in cast.items() if one == choice) for choice in CHOICES}
        if any(voter.may_veto and cast.get(voter.name) == "no" for voter in asked.voters):
            return "rejected"
        if asked.rule == "unanimous" and sums["no"]:
            return "rejected"
        total = sum(weights.values())
        if sum(sums.values()) < (asked.quorum or (total if asked.rule == "unanimous" else total // 2 + 1)):
            return "undecided"
        return "accepted" if sums["yes"] > sums["no"] else "rejected"

    def possible_outcomes(self) -> set[str]:
        """Outcomes, if all vote who have not."""
        missing = [voter.name for voter in self.proposal.voters if voter.name not in self.cast]
        ends = product(CHOICES, repeat=len(missing))
        return {self.outcome(self.cast | dict(zip(missing, end, strict=True))) for end in ends}


class VoteOutcome(LedgerChecker):
    name = "votes_count"

    def __init__(self, ledger: Ledger, parties: CoordinationRecord) -> None:
        super().__init__(ledger)
        self._ballots = parties.ballots
        self._votes: dict[str, _VoteModel] = {}

    def read(self, line: LedgerEntry) -> None:
        for command in line.commands:
            if isinstance(command, OpenVote):
                self._votes.setdefault(command.name, _VoteModel(command, line.elapsed))
            elif isinstance(command, CastVote):
                vote = self._votes[command.name]
                if not vote.decided:
                    vote.cast.setdefault(command.voter, command.choice)
        for event in line.events:
            if isinstance(event, BarrierEvent) and event.primitive == "vote":
                self._check(line, event, self._votes[event.name])

    def _check(self, line: LedgerEntry, event: BarrierEvent, vote: _VoteModel) -> None:
        vote.decided = event.kind
        by_time = line.elapsed >= vote.expires_at_ms and event.kind == vote.outcome(vote.cast)
        if vote.possible_outcomes() != {event.kind} and not by_time:
            text = f"entry {line.at} says that {event.name!r} is {event.kind}, after {vote.cast}"
            raise Violation(self.name, text)

    def end(self) -> None:
        for one in self._ballots:
            decided = self._votes[one.name].decided if one.outcome else ""
            if one.outcome != decided:
                raise Violation(self.name, f"{one} was told that it is {one.outcome}, and it is {decided or 'open'}")
