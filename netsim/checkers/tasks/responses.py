"""Every request is answered once, within its deadline, by a peer that lives to do so (promise 7).

Law: the deadline counts in the asked peer's own clock; a peer that was frozen meanwhile has as long again from when it
came back.
"""

import heapq

from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.client_record import ClientRecord, ObservedRequest
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World

GRACE_S = 1.0
PAUSE_S = 2.0
"""A peer that has not stepped for so long was frozen."""


class OneResponse:
    name = "answered_once"
    trigger = CheckTrigger.PERIODIC

    def __init__(self, world: World, record: ClientRecord) -> None:
        self._record = record
        self._requests_read = self._responses_read = 0
        self._open: dict[str, list[tuple[float, int, ObservedRequest]]] = {machine: [] for machine in world.hosts}
        self._stepped_at: dict[str, float] = {}
        self._resumed_at: dict[str, float] = {}

    def step(self, machine: SimHost) -> None:
        record = self._record
        while self._requests_read < len(record.requests):
            asked = record.requests[self._requests_read]
            heapq.heappush(self._open[asked.peer], (asked.deadline, self._requests_read, asked))
            self._requests_read += 1
        while self._responses_read < len(record.responses):
            asked = record.responses[self._responses_read]
            self._responses_read += 1
            if asked.response_count > 1:
                raise Violation(self.name, f"{asked.peer} answered {asked} {asked.response_count} times")
        self._check_overdue(machine, machine.clock.monotonic())

    def _check_overdue(self, machine: SimHost, now: float) -> None:
        if now - self._stepped_at.get(machine.id, now) > PAUSE_S:
            self._resumed_at[machine.id] = now
        self._stepped_at[machine.id] = now
        waiting = self._open[machine.id]
        while waiting and max(waiting[0][0], self._resumed_at.get(machine.id, 0.0)) + GRACE_S < now:
            _, _, asked = heapq.heappop(waiting)
            if not asked.response_count and asked.boot_id == machine.boot_id:
                raise Violation(self.name, f"{machine.id} has not answered {asked} by its deadline, nor soon after")

    def end(self) -> None:
        """Each answer has been judged, and each deadline that has passed."""
