"""A simulated client that acquires permits from a shared rate limiter.

Each response gives the time from which the permit may be used. A duplicated request consumes an extra permit.
"""

from quorate.consensus.protocol.commands import Refused, ReservePermits
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord, ObservedPermit
from quorate.netsim.scenario.operations import RateLimitParams
from quorate.netsim.workload.coordination.requester import SimRequester, SimResponse

NAMESPACE = "default"
PERIOD_MS = 1_000
WAIT_MS = 60_000


class SimRateLimitClient:
    def __init__(
        self, requester: SimRequester, record: CoordinationRecord, limiter: str, params: RateLimitParams
    ) -> None:
        self._requester = requester
        self._permits = record.permits
        self._limiter = limiter
        self._params = params

    def start(self) -> None:
        self._acquire(self._params.times)

    def _acquire(self, remaining: int) -> None:
        params = self._params

        def on_response(response: SimResponse) -> None:
            if not isinstance(response.outcome, Refused):
                self._permits.append(
                    ObservedPermit(self._limiter, params.rate, params.burst, int(response.outcome.value[0]))
                )
            if remaining > 1:
                self._acquire(remaining - 1)

        command = ReservePermits(NAMESPACE, self._limiter, 1, params.rate, PERIOD_MS, params.burst, WAIT_MS)
        self._requester.call(f"acquire a permit from {self._limiter}", command, on_response)
