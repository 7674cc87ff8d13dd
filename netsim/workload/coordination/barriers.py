"""Simulated clients of barriers, votes and counters.

Each request can be repeated safely, and is retried until the client learns its outcome.
"""

import msgspec

from quorate.consensus.protocol.commands import (
    Arrive,
    CastVote,
    ChangeValue,
    Command,
    Depart,
    Done,
    IdempotentCommand,
    OpenVote,
    Refused,
)
from quorate.consensus.protocol.commands.coordination import Voter
from quorate.consensus.replica.waiters import WaitResult
from quorate.netsim.checkers.core.client_record import (
    CoordinationRecord,
    ObservedArrival,
    ObservedBallot,
    ObservedIncrement,
)
from quorate.netsim.scenario.operations import BarrierParams, VoteParams
from quorate.netsim.workload.coordination.requester import LongPoll, SimRequester, SimResponse, SimSession
from quorate.scheduling.model.effects import IncrementValue

NAMESPACE = "default"


class SimBarrierClient:
    def __init__(self, requester: SimRequester, record: CoordinationRecord, name: str, params: BarrierParams) -> None:
        self._requester = requester
        self._host = requester.host
        self._record = record
        self._name = name
        self._params = params
        self._session = SimSession(requester, record, params.ttl_s, self._stop)
        self._arrival = ObservedArrival(name, params.party, 0)
        self._is_inside = False

    def start(self) -> None:
        self._session.open(self._next_generation)

    def _next_generation(self) -> None:
        if self._arrival.nth == self._params.rounds or not self._session.is_valid:
            self._stop()
            return
        self._begin(ObservedArrival(self._name, self._params.party, self._arrival.nth + 1))
        if self._arrival.nth > 1:
            return
        if self._params.crashes:
            self._arrival.is_finished = True
            self._host.crash()
        elif self._params.freeze_s:
            self._host.freeze(self._params.freeze_s)

    def _begin(self, arrival: ObservedArrival) -> None:
        self._arrival = arrival
        self._record.arrivals.append(arrival)
        self._send()

    def _send(self) -> None:
        self._requester.call(
            f"{'leave' if self._arrival.leaves else 'arrive'} {self._name}", self._command(), self._on_response
        )

    def _command(self) -> Command:
        params, nth, timeout_ms = self._params, self._arrival.nth, round(self._params.timeout_s * 1000)
        if self._arrival.leaves:
            return Depart(NAMESPACE, self._name, params.party, f"{params.party} {nth} out", timeout_ms)
        return Arrive(
            NAMESPACE, self._name, params.party, f"{params.party} {nth}", self._session.name, params.parties,
            timeout_ms, params.on_death, "double" if params.inside_s else "cyclic",
        )  # fmt: skip

    def _on_response(self, response: SimResponse) -> None:
        if self._arrival.is_finished:
            return
        if isinstance(response.outcome, Refused):
            self._stop()
            return
        number, state, _ = response.outcome.value
        self._arrival.generation = int(number)
        if state != "open":
            self._on_outcome(state)
        elif response.host is None:
            self._send()
        else:
            self._host.log(f"waits as {self._arrival}")
            LongPoll(self._host, response.host, int(number), self._on_wakeup, self._send)

    def _on_wakeup(self, result: WaitResult, _fences: list[int]) -> None:
        if self._arrival.is_finished:
            return
        if result.kind == "lost":  # The session ended, which cancelled the arrival.
            self._stop()
        else:
            self._on_outcome(result.kind)

    def _on_outcome(self, state: str) -> None:
        arrival = self._arrival
        arrival.outcome, arrival.is_finished = state, True
        self._host.log(f"({arrival}) receives the outcome: {state.replace('_', ' ')}")
        if state != "passed":
            self._stop()
        elif self._params.inside_s and not arrival.leaves:
            self._is_inside = True
            arrival.is_inside = self._assumes_inside
            self._host.after(self._params.inside_s, self._depart, arrival)
        else:
            self._next_generation()

    def _depart(self, entered: ObservedArrival) -> None:
        """Start leaving the double barrier, which completes when all parties are ready."""
        if self._is_inside:
            self._is_inside = False
            self._begin(ObservedArrival(self._name, self._params.party, entered.nth, entered.generation))

    def _assumes_inside(self) -> bool:
        return self._is_inside and self._session.is_valid and not self._host.is_dead

    def _stop(self) -> None:
        self._is_inside = False
        self._arrival.is_finished = True
        self._session.close()


class SimVoteClient:
    """A simulated client that creates a vote, casts its ballot and waits for the decision.

    If the client cannot tell whether a request was applied, it sends an identical request again.
    """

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


COUNTER_NAMESPACE = "counters"


class SimCounterClient:
    """A simulated client that increments a counter once, retrying with the same idempotency key."""

    def __init__(self, requester: SimRequester, record: CoordinationRecord, counter: str) -> None:
        self._requester = requester
        self._increment = ObservedIncrement(counter, requester.host.name)
        record.increments.append(self._increment)

    def start(self, copies: int) -> None:
        """Send `copies` identical requests at once."""
        increment = self._increment
        command = msgspec.msgpack.encode(ChangeValue(IncrementValue(COUNTER_NAMESPACE, increment.counter, 1)))
        self._increment.open = copies
        for _ in range(copies):
            self._requester.call(
                f"increment {increment.counter}", IdempotentCommand(increment.key, command), self._on_response
            )
            self._requester.via = "any"

    def _on_response(self, response: SimResponse) -> None:
        self._increment.open -= 1
        if isinstance(response.outcome, Done):
            number = int(response.outcome.value[1])
            self._increment.numbers.append(number)
            self._requester.host.log(f"increments {self._increment.counter} to {number}")
