"""At a barrier all pass or none does.

Laws:
- A round passes only when so many parties have come as it is for, each counted once however often it said so.
- All who are told of a round are told the same, and it is what the story tells.
- Each arrival belongs to one round, and the next one of the same party to another.
- Through the second door of two nobody goes while one who came in with him believes to be inside.
"""

from quorate.consensus.protocol.events import BarrierEvent
from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord, ObservedArrival
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost


class AtomicBarriers:
    name = "all_pass_or_none"
    trigger = CheckTrigger.COORDINATION_EVENTS

    def __init__(self, story: MergedEventLog, parties: CoordinationRecord) -> None:
        self._event_log = story
        self._arrivals = parties.arrivals
        self._ended: dict[int, str] = {}
        """How each round did."""

    def step(self, machine: SimHost) -> None:  # noqa: ARG002 - the story is of all
        for at, _, event in self._event_log.new:
            if not isinstance(event, BarrierEvent):
                continue
            self._ended[event.number] = event.kind
            if event.kind == "passed":
                here = [one for one in self._arrivals if one.name == event.name and one.party]
                there = [one for one in here if one.generation in (0, event.number)]
                self._check(at, event, here, there)

    def _check(self, at: int, event: BarrierEvent, here: list[ObservedArrival], there: list[ObservedArrival]) -> None:
        """`there`: all that may be heard of in this round. The dead need not say that they leave."""
        left = {one.leaves for one in there if one.leaves}
        parties, needed = {one.party for one in there}, event.present if left else event.parties
        if parties and len(parties) < needed:
            raise Violation(self.name, f"entry {at} lets {event.name!r} pass with {len(parties)} of {needed} parties")
        inside = [one.party for one in here if one.generation in left and one.is_inside()]
        if inside:
            raise Violation(self.name, f"entry {at} lets others leave {event.name!r} while {inside[0]} is inside")

    def end(self) -> None:
        """What each party was told."""
        rounds: set[tuple[str, str, int]] = set()
        for one in self._arrivals:
            if not one.outcome:
                continue
            ended = self._ended.get(one.generation, one.outcome)
            if one.outcome != ended:
                raise Violation(self.name, f"{one} was told {one.outcome} of round {one.generation}, which has {ended}")
            if one.party and (one.name, one.party, one.generation) in rounds:
                raise Violation(self.name, f"{one} was told of round {one.generation} for two arrivals")
            rounds.add((one.name, one.party, one.generation))
