"""One program that does something as often as it may, together with others.

Law: what it is told is when the next deed may be done; a question that was asked twice costs it a turn.
"""

from quorate.consensus.protocol.commands import Refused, ReservePermits
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord, ObservedPermit
from quorate.netsim.scenario.operations import RateLimitParams
from quorate.netsim.workload.coordination.requester import SimRequester, SimResponse

NAMESPACE = "default"
PERIOD_MS = 1_000
WAIT_MS = 60_000


class SimRateLimitClient:
    def __init__(self, asking: SimRequester, record: CoordinationRecord, limiter: str, ask: RateLimitParams) -> None:
        self._requester = asking
        self._permits = record.permits
        self._limiter = limiter
        self._params = ask

    def start(self) -> None:
        self._acquire(self._params.times)

    def _acquire(self, left: int) -> None:
        ask = self._params

        def told(answer: SimResponse) -> None:
            if not isinstance(answer.outcome, Refused):
                self._permits.append(ObservedPermit(self._limiter, ask.rate, ask.burst, int(answer.outcome.value[0])))
            if left > 1:
                self._acquire(left - 1)

        command = ReservePermits(NAMESPACE, self._limiter, 1, ask.rate, PERIOD_MS, ask.burst, WAIT_MS)
        self._requester.call(f"take a turn of {self._limiter}", command, told)
