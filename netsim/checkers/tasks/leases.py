"""A session is not trusted longer than the cluster honours it (promise 4).

Law: when the first peer applies the end of a session by time, its holder has stopped trusting it, by its own clock.
"""

from quorate.consensus.protocol.events import SessionEvent
from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World


class LeaseSafety:
    name = "trust_ends_first"
    trigger = CheckTrigger.EVENTS

    def __init__(self, world: World, story: MergedEventLog) -> None:
        self._world = world
        self._event_log = story

    def step(self, machine: SimHost) -> None:  # noqa: ARG002 - the story is of all
        for at, _, event in self._event_log.new:
            if not isinstance(event, SessionEvent) or event.kind != "expired":
                continue
            holder = self._world.running(event.peer)
            if holder is None or holder.proposer.incarnation != event.incarnation:
                continue
            if holder.machine.index < at and holder.proctor.trusted(holder.now()):
                raise Violation(self.name, f"entry {at} ended the session of {event.peer} while it trusted it")

    def end(self) -> None:
        """Every end of a session has been judged."""
