"""Check that a peer stops relying on its session before the cluster expires the session.

Invariant: by the time any replica applies the expiry, the peer that owns the session already considers it lost.
"""

from quorate.consensus.protocol.events import SessionEvent
from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World


class LeaseSafety(Checker):
    name = "lease_safety"
    trigger = CheckTrigger.EVENTS

    def __init__(self, world: World, event_log: MergedEventLog) -> None:
        self._world = world
        self._event_log = event_log

    def step(self, host: SimHost) -> None:  # noqa: ARG002 - the check is cluster-wide
        for index, _, event in self._event_log.new:
            if not isinstance(event, SessionEvent) or event.kind != "expired":
                continue
            holder = self._world.running(event.peer)
            if holder is None or holder.replica.proposer.incarnation != event.incarnation:
                continue
            if holder.machine.index < index and holder.execution.proctor.trusted(holder.now()):
                raise Violation(
                    self.name,
                    (f"log entry {index} expired the session of peer {event.peer} while that peer considered it valid"),
                )
