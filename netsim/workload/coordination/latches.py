"""One program at a latch: it counts down and goes its way, or it waits until all have.

Law: who counts down is heard once, and counts whatever becomes of it.
"""

from quorate.consensus.protocol.commands import Arrive, Command, CreateLatch, Refused
from quorate.consensus.replica.waiters import WaitResult
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord, ObservedArrival
from quorate.netsim.scenario.operations import LatchParams
from quorate.netsim.workload.coordination.long_poll import LongPoll
from quorate.netsim.workload.coordination.requester import SimRequester, SimResponse

NAMESPACE = "default"


class SimLatchClient:
    def __init__(self, asking: SimRequester, record: CoordinationRecord, name: str, ask: LatchParams) -> None:
        self._requester = asking
        self._host = asking.host
        self._name = name
        self._params = ask
        self._arrival = ObservedArrival(name, ask.party, 1)
        record.arrivals.append(self._arrival)

    def start(self) -> None:
        what = f"count {self._name} down" if self._params.party else f"wait for {self._name}"
        self._requester.call(what, self._command(), self._on_response)

    def _command(self) -> Command:
        ask, patience_ms = self._params, round(self._params.patience_s * 1000)
        if not ask.party:
            return CreateLatch(NAMESPACE, self._name, ask.parties, patience_ms)
        return Arrive(
            "latch", NAMESPACE, self._name, ask.party, ask.party, "", ask.parties, patience_ms, "shrink", "once"
        )

    def _on_response(self, answer: SimResponse) -> None:
        if isinstance(answer.outcome, Refused):
            self._arrival.is_finished = True
            return
        number, state, _ = answer.outcome.value
        self._arrival.generation = int(number)
        if self._params.party or state != "open":
            self._on_outcome(state)
        elif answer.host is None:
            self.start()
        else:
            LongPoll(self._host, answer.host, int(number), self._on_wakeup, self.start)

    def _on_wakeup(self, turn: WaitResult, _fences: list[int]) -> None:
        self._on_outcome(turn.kind)

    def _on_outcome(self, state: str) -> None:
        """`open`: it has counted down, and others have not yet."""
        self._arrival.is_finished = True
        if state != "open":
            self._arrival.outcome = state
            self._host.log(f"finds {self._name} {state.replace('_', ' ')}")
