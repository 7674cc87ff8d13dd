"""Nobody waits for ever: no wake-up is lost, and what somebody held who has died is free again.

Law: programs hold what they get for a moment, and none dies after the faults are over. So everybody who waits is served
or told why not, before the time to settle is over.
"""

from quorate.netsim.checkers.core.coordination_record import CoordinationRecord
from quorate.netsim.checkers.core.liveness import LivenessChecker
from quorate.netsim.world.world import World


class WaitersServed(LivenessChecker):
    name = "turn_comes"

    def __init__(self, world: World, parties: CoordinationRecord) -> None:
        super().__init__(world)
        self._record = parties

    def outstanding(self) -> str:
        for wish in self._record.acquisitions.values():
            if not wish.is_finished:
                return f"{wish.session} still waits for {wish}, or holds it"
        for arrival in self._record.arrivals:
            if not arrival.is_finished:
                return f"{arrival} still waits for the others"
        for voted in self._record.ballots:
            if not voted.is_finished:
                return f"{voted} still waits for the decision"
        for wanted in self._record.increments:
            if wanted.open:
                return f"{wanted.key} still waits to be told that it has counted {wanted.counter}"
        return ""
