"""Check that the outcome of a vote follows from the ballots.

These are votes that clients hold through the coordination API, not Raft elections.

Invariants:
- A vote is decided early only if no combination of the missing ballots could change the outcome.
- At the timeout, the ballots cast so far decide the vote.
- All voters receive the same outcome, which matches the event log.
"""

from itertools import product

from quorate.consensus.protocol.commands import CastVote, OpenVote
from quorate.consensus.protocol.events import BarrierEvent
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation

CHOICES = ("yes", "no", "abstain")


class _VoteModel:
    def __init__(self, proposal: OpenVote, elapsed: int) -> None:
        self.proposal = proposal
        self.expires_at_ms = elapsed + proposal.timeout_ms
        self.cast: dict[str, str] = {}
        self.decided = ""

    def outcome(self, cast: dict[str, str]) -> str:
        """Return the outcome that the vote would have if no ballots other than those in `cast` arrived."""
        proposal, by_weight = self.proposal, self.proposal.rule == "weighted"
        weights = {voter.name: voter.weight if by_weight else 1 for voter in proposal.voters}
        sums = {choice: sum(weights[name] for name, ballot in cast.items() if ballot == choice) for choice in CHOICES}
        if any(voter.may_veto and cast.get(voter.name) == "no" for voter in proposal.voters):
            return "rejected"
        if proposal.rule == "unanimous" and sums["no"]:
            return "rejected"
        total = sum(weights.values())
        if sum(sums.values()) < (proposal.quorum or (total if proposal.rule == "unanimous" else total // 2 + 1)):
            return "undecided"
        return "accepted" if sums["yes"] > sums["no"] else "rejected"

    def possible_outcomes(self) -> set[str]:
        """Return every outcome that the remaining voters could produce."""
        missing = [voter.name for voter in self.proposal.voters if voter.name not in self.cast]
        combinations = product(CHOICES, repeat=len(missing))
        return {self.outcome(self.cast | dict(zip(missing, choices, strict=True))) for choices in combinations}


class VoteOutcome(LedgerChecker):
    name = "vote_outcome"

    def __init__(self, ledger: Ledger, record: CoordinationRecord) -> None:
        super().__init__(ledger)
        self._ballots = record.ballots
        self._votes: dict[str, _VoteModel] = {}

    def read(self, entry: LedgerEntry) -> None:
        for command in entry.commands:
            if isinstance(command, OpenVote):
                self._votes.setdefault(command.name, _VoteModel(command, entry.elapsed))
            elif isinstance(command, CastVote):
                vote = self._votes[command.name]
                if not vote.decided:
                    vote.cast.setdefault(command.voter, command.choice)
        for event in entry.events:
            if isinstance(event, BarrierEvent) and event.primitive == "vote":
                self._check(entry, event, self._votes[event.name])

    def _check(self, entry: LedgerEntry, event: BarrierEvent, vote: _VoteModel) -> None:
        vote.decided = event.kind
        decided_by_timeout = entry.elapsed >= vote.expires_at_ms and event.kind == vote.outcome(vote.cast)
        if vote.possible_outcomes() != {event.kind} and not decided_by_timeout:
            text = (
                f"log entry {entry.at} decides vote {event.name!r} as {event.kind}, which does not follow "
                f"from the ballots {vote.cast}"
            )
            raise Violation(self.name, text)

    def end(self) -> None:
        for ballot in self._ballots:
            decided = self._votes[ballot.name].decided if ballot.outcome else ""
            if ballot.outcome != decided:
                raise Violation(
                    self.name,
                    (
                        f"{ballot} received the outcome {ballot.outcome}, but the event log shows that the "
                        f"vote is {decided or 'open'}"
                    ),
                )
