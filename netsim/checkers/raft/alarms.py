"""No false alarm: where all states are equal, nobody says that they differ.

Law: a peer that quarantines itself, or has seen what the safety of Raft forbids (another leader of its term, a leader
that contradicts what is committed), is wrong itself as long as no other checker has said so.
"""

from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost

SAFETY_COUNTERS = ("two_leaders", "contradictions")
"""Counters of what cannot be."""


class NoFalseAlarm:
    name = "no_false_alarm"
    trigger = CheckTrigger.PERIODIC

    def step(self, machine: SimHost) -> None:
        peer = machine.peer
        assert peer is not None
        if peer.divergence.quarantined:
            raise Violation(self.name, f"{machine.id} has quarantined itself: {peer.divergence.quarantined}")
        counters = peer.raft.counters
        for name in SAFETY_COUNTERS:
            if counters[name]:
                raise Violation(self.name, f"{machine.id} has counted {name}, which cannot be")

    def end(self) -> None:
        """Each alarm has been judged."""
