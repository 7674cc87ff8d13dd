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
                return f"{acquisition.session} is still waiting for or holding {acquisition}"
        for arrival in self._record.arrivals:
            if not arrival.is_finished:
                return f"{arrival} is still waiting for the other parties"
        for ballot in self._record.ballots:
            if not ballot.is_finished:
                return f"{ballot} is still waiting for the outcome"
        for increment in self._record.increments:
            if increment.open:
                return f"increment {increment.key} of counter {increment.counter} has no response"
        return ""
