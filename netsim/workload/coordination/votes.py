"""One voter: it proposes what all others propose, votes, and hears what was decided.

Law: whoever cannot know whether it was heard says the same again.
"""

from quorate.consensus.protocol.commands import CastVote, OpenVote, Refused
from quorate.consensus.protocol.commands.votes import Voter
from quorate.consensus.replica.waiters import WaitResult
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord, ObservedBallot
from quorate.netsim.scenario.operations import VoteParams
from quorate.netsim.workload.coordination.long_poll import LongPoll
from quorate.netsim.workload.coordination.requester import SimRequester, SimResponse

NAMESPACE = "default"


class SimVoteClient:
    def __init__(self, asking: SimRequester, record: CoordinationRecord, name: str, ask: VoteParams) -> None:
        self._requester = asking
        self._host = asking.host
        self._name = name
        self._params = ask
        self._ballot = ObservedBallot(name, f"v{ask.voter}")
        record.ballots.append(self._ballot)

    def start(self) -> None:
        ask = self._params
        voters = tuple([Voter(f"v{n}", 1 + n, ask.veto and not n) for n in range(ask.voters)])
        command = OpenVote(NAMESPACE, self._name, b"1", voters, ask.rule, 0, round(ask.patience_s * 1000))
        self._requester.call(f"propose {self._name}", command, self._on_proposed)

    def _on_proposed(self, answer: SimResponse) -> None:
        if self._params.dies or isinstance(answer.outcome, Refused):
            self._ballot.is_finished = True
            self._host.crash()
        else:
            self._cast()

    def _cast(self) -> None:
        command = CastVote(NAMESPACE, self._name, self._ballot.voter, self._params.choice)
        self._requester.call(f"vote on {self._name}", command, self._on_response)

    def _on_response(self, answer: SimResponse) -> None:
        if isinstance(answer.outcome, Refused):  # it was decided without it
            self._ballot.is_finished = True
            return
        number, state, _ = answer.outcome.value
        self._ballot.vote = int(number)
        if state != "open":
            self._on_outcome(state)
        elif answer.host is None:
            self._cast()
        else:
            self._host.log(f"votes {self._params.choice} on {self._name}")
            LongPoll(self._host, answer.host, int(number), self._on_wakeup, self._cast)

    def _on_wakeup(self, turn: WaitResult, _fences: list[int]) -> None:
        self._on_outcome(turn.kind)

    def _on_outcome(self, state: str) -> None:
        self._ballot.outcome, self._ballot.is_finished = state, True
        self._host.log(f"is told that {self._name} is {state}")
