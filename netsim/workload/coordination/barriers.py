"""A simulated client that waits for other clients at a barrier or a double barrier.

Each arrival and departure has an idempotency key and is retried until the client learns the barrier's outcome.
"""

from quorate.consensus.protocol.commands import Arrive, Command, Depart, Refused
from quorate.consensus.replica.waiters import WaitResult
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord, ObservedArrival
from quorate.netsim.scenario.operations import BarrierParams
from quorate.netsim.workload.coordination.long_poll import LongPoll
from quorate.netsim.workload.coordination.requester import SimRequester, SimResponse
from quorate.netsim.workload.coordination.session import SimSession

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
        self._session.close(lambda: None)
