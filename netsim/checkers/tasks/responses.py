"""Check that a live peer answers every request exactly once and by its deadline.

Deadlines use the receiving peer's clock. A response may be up to `GRACE_S` late. If the peer's process was suspended,
that allowance starts when it resumes.
"""

import heapq

from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.checkers.core.client_record import ClientRecord, ObservedRequest
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World

GRACE_S = 1.0
PAUSE_S = 2.0
"""A peer whose event loop has not run for this long is considered to have been frozen."""


class OneResponse(Checker):
    name = "one_response"
    trigger = CheckTrigger.PERIODIC

    def __init__(self, world: World, record: ClientRecord) -> None:
        self._record = record
        self._requests_read = self._responses_read = 0
        self._open: dict[str, list[tuple[float, int, ObservedRequest]]] = {host: [] for host in world.hosts}
        self._stepped_at: dict[str, float] = {}
        self._resumed_at: dict[str, float] = {}

    def step(self, host: SimHost) -> None:
        record = self._record
        while self._requests_read < len(record.requests):
            request = record.requests[self._requests_read]
            heapq.heappush(self._open[request.peer], (request.deadline, self._requests_read, request))
            self._requests_read += 1
        while self._responses_read < len(record.responses):
            request = record.responses[self._responses_read]
            self._responses_read += 1
            if request.response_count > 1:
                raise Violation(
                    self.name,
                    (f"peer {request.peer} sent {request.response_count} responses to the single request '{request}'"),
                )
        self._check_overdue(host, host.clock.monotonic())

    def _check_overdue(self, host: SimHost, now: float) -> None:
        if now - self._stepped_at.get(host.id, now) > PAUSE_S:
            self._resumed_at[host.id] = now
        self._stepped_at[host.id] = now
        waiting = self._open[host.id]
        while waiting and max(waiting[0][0], self._resumed_at.get(host.id, 0.0)) + GRACE_S < now:
            _, _, request = heapq.heappop(waiting)
            if not request.response_count and request.boot_id == host.boot_id:
                raise Violation(self.name, f"peer {host.id} did not answer the request '{request}' by its deadline")
