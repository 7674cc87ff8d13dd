"""A simulated client that either counts down a latch or waits for it to reach zero.

Each client decrements the latch at most once. The decrement is not undone if the client later crashes.
"""

from quorate.consensus.protocol.commands import Arrive, Command, CreateLatch, Refused
from quorate.consensus.replica.waiters import WaitResult
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord, ObservedArrival
from quorate.netsim.scenario.operations import LatchParams
from quorate.netsim.workload.coordination.long_poll import LongPoll
from quorate.netsim.workload.coordination.requester import SimRequester, SimResponse

NAMESPACE = "default"


class SimLatchClient:
    def __init__(self, requester: SimRequester, record: CoordinationRecord, name: str, params: LatchParams) -> None:
        self._requester = requester
        self._host = requester.host
        self._name = name
        self._params = params
        self._arrival = ObservedArrival(name, params.party, 1)
        record.arrivals.append(self._arrival)

    def start(self) -> None:
        description = f"count {self._name} down" if self._params.party else f"wait for {self._name}"
        self._requester.call(description, self._command(), self._on_response)

    def _command(self) -> Command:
        params, timeout_ms = self._params, round(self._params.timeout_s * 1000)
        if not params.party:
            return CreateLatch(NAMESPACE, self._name, params.parties, timeout_ms)
        return Arrive(
            "latch", NAMESPACE, self._name, params.party, params.party, "", params.parties, timeout_ms, "shrink", "once"
        )

    def _on_response(self, response: SimResponse) -> None:
        if isinstance(response.outcome, Refused):
            self._arrival.is_finished = True
            return
        number, state, _ = response.outcome.value
        self._arrival.generation = int(number)
        if self._params.party or state != "open":
            self._on_outcome(state)
        elif response.host is None:
            self.start()
        else:
            LongPoll(self._host, response.host, int(number), self._on_wakeup, self.start)

    def _on_wakeup(self, result: WaitResult, _fences: list[int]) -> None:
        self._on_outcome(result.kind)

    def _on_outcome(self, state: str) -> None:
        """Record the latch state that the peer reported.

        The state `open` means that the count has not reached zero.
        """
        self._arrival.is_finished = True
        if state != "open":
            self._arrival.outcome = state
            self._host.log(f"sees the outcome of latch {self._name}: {state.replace('_', ' ')}")
