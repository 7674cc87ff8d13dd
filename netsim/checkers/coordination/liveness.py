"""Check that no coordination client waits forever.

Simulated clients hold locks briefly, and none crashes after the faults end. Every waiter must therefore be served or
rejected before the run ends. This detects lost wake-ups and locks that a crashed holder never releases.
"""

from quorate.netsim.checkers.core.coordination_record import CoordinationRecord
from quorate.netsim.checkers.core.liveness import LivenessChecker
from quorate.netsim.world.world import World


class WaitersServed(LivenessChecker):
    name = "waiters_served"

    def __init__(self, world: World, record: CoordinationRecord) -> None:
        super().__init__(world)
        self._record = record

    def outstanding(self) -> str:
        for acquisition in self._record.acquisitions.values():
            if not acquisition.is_finished:
                return f"client {acquisition.session} has not finished acquiring and releasing {acquisition}"
        for arrival in self._record.arrivals:
            if not arrival.is_finished:
                return f"barrier party {arrival} is still waiting for the other parties"
        for ballot in self._record.ballots:
            if not ballot.is_finished:
                return f"{ballot} is still waiting for the outcome of the vote"
        for increment in self._record.increments:
            if increment.open:
                return f"the request {increment.key} to increment counter {increment.counter} has not been answered"
        return ""
