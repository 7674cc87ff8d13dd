"""Simulated clients of barriers, votes and counters.

Each request can be repeated safely, and is retried until the client learns its outcome.
"""

import msgspec

from quorate.consensus.protocol.commands import (
    Arrive,
    CastVote,
    ChangeValue,
    Depart,
    Done,
    IdempotentCommand,
    OpenVote,
    Refused,
)
from quorate.consensus.protocol.commands.coordination import Voter
from quorate.netsim.checkers.core.client_record import (
    ObservedArrival,
    ObservedBallot,
    ObservedIncrement,
)
from quorate.netsim.scenario.operations import BarrierParams, CounterParams, VoteParams
from quorate.netsim.workload.coordination.base import NAMESPACE, CoordinationClient, SessionClient, SimResponse
from quorate.scheduling.model.effects import IncrementValue
from quorate.scheduling.model.limits import BarrierStyle

COUNTER_NAMESPACE = "counters"


class BarrierClient(SessionClient):
    _is_inside = False

    def run(self) -> None:
        self._params = self.operation.params_as(BarrierParams)
        self._arrival = ObservedArrival(self.key, self._params.party, 0)
        self.open_session(self._next_generation)

    def _next_generation(self) -> None:
        if self._arrival.nth == self._params.rounds or not self.has_session():
            self.stop()
            return
        self._begin(self._arrival.nth + 1)
        if self._arrival.nth == 1 and self._params.crashes:
            self._arrival.is_finished = True
            self.crash()
        elif self._arrival.nth == 1 and self._params.freeze_s:
            self.freeze(self._params.freeze_s)

    def _begin(self, nth: int, leaves: int = 0) -> None:
        self._arrival = ObservedArrival(self.key, self._params.party, nth, leaves)
        self.record.coordination.arrivals.append(self._arrival)
        self._send()

    def _send(self) -> None:
        params = self._params
        party = self._params.party
        nth = self._arrival.nth
        timeout_ms = round(params.timeout_s * 1000)
        if self._arrival.leaves:
            depart = Depart(NAMESPACE, self.key, party, f"{party} {nth} out", timeout_ms)
            self.propose(f"leave {self.key}", depart, self._on_response)
            return
        mode: BarrierStyle = "double" if params.inside_s else "cyclic"
        arrive = Arrive(
            NAMESPACE, self.key, party, f"{party} {nth}", self.name, params.parties, timeout_ms, params.on_death, mode
        )
        self.propose(f"arrive {self.key}", arrive, self._on_response)

    def _on_response(self, response: SimResponse) -> None:
        if self._arrival.is_finished:
            return
        if isinstance(response.outcome, Refused):
            self.stop()
            return
        number, state = response.outcome.value
        self._arrival.generation = int(number)
        if state != "open":
            self._on_outcome(state, [])
        elif response.connection.is_open:
            self.log(f"waits as {self._arrival}")
            self.wait(response.connection, int(number), self._on_outcome, self._send)
        else:
            self._send()

    def _on_outcome(self, state: str, _fences: list[int]) -> None:
        arrival = self._arrival
        if arrival.is_finished or state == "lost":  # The session ended, which cancelled the arrival.
            self.stop()
            return
        arrival.outcome = state
        arrival.is_finished = True
        self.log(f"({arrival}) receives the outcome: {state.replace('_', ' ')}")
        if state != "passed":
            self.stop()
        elif self._params.inside_s and not arrival.leaves:
            self._is_inside = True
            arrival.is_inside = lambda: self._is_inside and self.has_session()
            self.after(self._params.inside_s, self._depart, arrival)
        else:
            self._next_generation()

    def _depart(self, entered: ObservedArrival) -> None:
        """Start leaving the double barrier, which completes when all parties are ready."""
        if self._is_inside:
            self._is_inside = False
            self._begin(entered.nth, entered.generation)

    def stop(self) -> None:
        self._is_inside = False
        self._arrival.is_finished = True
        super().stop()


class VoteClient(CoordinationClient):
    """Creates a vote, casts its ballot and waits for the decision."""

    def run(self) -> None:
        params = self._params = self.operation.params_as(VoteParams)
        self._ballot = ObservedBallot(self.key, f"v{params.voter}")
        self.record.coordination.ballots.append(self._ballot)
        voters = tuple(Voter(f"v{n}", 1 + n, params.veto and not n) for n in range(params.voters))
        command = OpenVote(NAMESPACE, self.key, b"1", voters, params.rule, 0, round(params.timeout_s * 1000))
        self.propose(f"propose {self.key}", command, self._on_proposed)

    def _on_proposed(self, response: SimResponse) -> None:
        if self._params.crashes or isinstance(response.outcome, Refused):
            self._ballot.is_finished = True
            self.crash()
        else:
            self._cast()

    def _cast(self) -> None:
        command = CastVote(NAMESPACE, self.key, self._ballot.voter, self._params.choice)
        self.propose(f"vote on {self.key}", command, self._on_response)

    def _on_response(self, response: SimResponse) -> None:
        if isinstance(response.outcome, Refused):  # The vote was decided before this ballot arrived.
            self._ballot.is_finished = True
            return
        number, state = response.outcome.value
        if state != "open":
            self._on_outcome(state, [])
        elif response.connection.is_open:
            self.log(f"votes {self._params.choice} on {self.key}")
            self.wait(response.connection, int(number), self._on_outcome, self._cast)
        else:
            self._cast()

    def _on_outcome(self, state: str, _fences: list[int]) -> None:
        self._ballot.outcome = state
        self._ballot.is_finished = True
        self.log(f"learns that {self.key} is {state}")


class CounterClient(CoordinationClient):
    """Increments a counter once, with one or two simultaneous requests that have the same idempotency key."""

    def run(self) -> None:
        self._increment = ObservedIncrement(self.key, self.name, 1 + self.operation.params_as(CounterParams).twice)
        self.record.coordination.increments.append(self._increment)
        command = msgspec.msgpack.encode(ChangeValue(IncrementValue(COUNTER_NAMESPACE, self.key, 1)))
        for _ in range(self._increment.open):
            self.propose(f"increment {self.key}", IdempotentCommand(self.name, command), self._on_response)
            self.via = "any"

    def _on_response(self, response: SimResponse) -> None:
        self._increment.open -= 1
        if isinstance(response.outcome, Done):
            self._increment.numbers.append(int(response.outcome.value[1]))
            self.log(f"increments {self.key} to {response.outcome.value[1]}")
