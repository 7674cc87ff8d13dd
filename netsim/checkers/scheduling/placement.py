"""Tasks run only where they may, and no peer is given more than it has.

Law: reckoned from what each machine is said to have, not from what peers say they hold: at every grant the peer stands
in a region that the task names, and what its running attempts require together is not more than it has.
"""

from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import State, TaskId


class PlacementEnforced(LedgerChecker):
    name = "resources_kept"

    def __init__(self, world: World, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._world = world
        self._running: dict[str, dict[TaskId, dict[str, int]]] = {peer: {} for peer in world.ids}
        """By peer: what each attempt there requires."""
        self._peer_of: dict[TaskId, str] = {}

    def read(self, line: LedgerEntry) -> None:
        for event in line.tasks:
            terms = event.record.options
            if terms is None or not (terms.requires or terms.where):
                continue
            if event.state is not State.RUNNING:
                self._running[self._peer_of.pop(event.task, event.peer or self._world.ids[0])].pop(event.task, None)
            elif event.kind == "running":
                self._peer_of[event.task] = event.peer
                self._running[event.peer][event.task] = terms.requires
                self._check_grant(line.at, event)

    def _check_grant(self, at: int, event: TaskEvent) -> None:
        info, terms = self._world.info_of(event.peer), event.record.options
        assert terms is not None
        for one in terms.where:
            if one.attribute == "region" and one.operator == "in" and info.region not in one.values:
                raise Violation(
                    self.name,
                    f"entry {at} grants {event.task} to {event.peer} in region {info.region!r}; it may run in "
                    f"{', '.join(one.values)}",
                )
        for name in terms.requires:
            held = sum(required.get(name, 0) for required in self._running[event.peer].values())
            if held > info.resources.get(name, 0):
                raise Violation(
                    self.name,
                    f"entry {at} grants {event.task} to {event.peer}, whose attempts then hold {held} of "
                    f"{info.resources.get(name, 0)} thousandths of {name}",
                )
