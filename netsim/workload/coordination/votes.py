"""A simulated client that creates a vote, casts its ballot and waits for the decision.

If the client cannot tell whether a request was applied, it sends an identical request again.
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
    def __init__(self, requester: SimRequester, record: CoordinationRecord, name: str, params: VoteParams) -> None:
        self._requester = requester
        self._host = requester.host
        self._name = name
        self._params = params
        self._ballot = ObservedBallot(name, f"v{params.voter}")
        record.ballots.append(self._ballot)

    def start(self) -> None:
        params = self._params
        voters = tuple([Voter(f"v{n}", 1 + n, params.veto and not n) for n in range(params.voters)])
        command = OpenVote(NAMESPACE, self._name, b"1", voters, params.rule, 0, round(params.timeout_s * 1000))
        self._requester.call(f"propose {self._name}", command, self._on_proposed)

    def _on_proposed(self, response: SimResponse) -> None:
        if self._params.crashes or isinstance(response.outcome, Refused):
            self._ballot.is_finished = True
            self._host.crash()
        else:
            self._cast()

    def _cast(self) -> None:
        command = CastVote(NAMESPACE, self._name, self._ballot.voter, self._params.choice)
        self._requester.call(f"vote on {self._name}", command, self._on_response)

    def _on_response(self, response: SimResponse) -> None:
        if isinstance(response.outcome, Refused):  # The vote was decided before this ballot arrived.
            self._ballot.is_finished = True
            return
        number, state, _ = response.outcome.value
        self._ballot.vote = int(number)
        if state != "open":
            self._on_outcome(state)
        elif response.host is None:
            self._cast()
        else:
            self._host.log(f"votes {self._params.choice} on {self._name}")
            LongPoll(self._host, response.host, int(number), self._on_wakeup, self._cast)

    def _on_wakeup(self, result: WaitResult, _fences: list[int]) -> None:
        self._on_outcome(result.kind)

    def _on_outcome(self, state: str) -> None:
        self._ballot.outcome, self._ballot.is_finished = state, True
        self._host.log(f"learns that {self._name} is {state}")
