"""Check placement constraints and resource limits against the scenario's host configuration.

Invariant: a task is assigned only to a peer in an allowed region, and a peer's running attempts never require more
resources than the peer has.
"""

from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import State, TaskId


class PlacementEnforced(LedgerChecker):
    name = "placement_enforced"

    def __init__(self, world: World, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._world = world
        self._running: dict[str, dict[TaskId, dict[str, int]]] = {peer: {} for peer in world.ids}
        """The resource requirements of each running attempt, by peer."""
        self._peer_of: dict[TaskId, str] = {}

    def read(self, entry: LedgerEntry) -> None:
        for event in entry.tasks:
            options = event.record.options
            if options is None or not (options.requires or options.where):
                continue
            if event.state is not State.RUNNING:
                self._running[self._peer_of.pop(event.task, event.peer or self._world.ids[0])].pop(event.task, None)
            elif event.kind == "running":
                self._peer_of[event.task] = event.peer
                self._running[event.peer][event.task] = options.requires
                self._check_grant(entry.at, event)

    def _check_grant(self, index: int, event: TaskEvent) -> None:
        info, options = self._world.info_of(event.peer), event.record.options
        assert options is not None
        for constraint in options.where:
            if (
                constraint.attribute == "region"
                and constraint.operator == "in"
                and info.region not in constraint.values
            ):
                raise Violation(
                    self.name,
                    (
                        f"log entry {index} assigns task {event.task} to peer {event.peer} in region "
                        f"{info.region!r}, but the allowed regions are {', '.join(constraint.values)}"
                    ),
                )
        for name in options.requires:
            held = sum(required.get(name, 0) for required in self._running[event.peer].values())
            if held > info.resources.get(name, 0):
                raise Violation(
                    self.name,
                    (
                        f"log entry {index} assigns task {event.task} to peer {event.peer}, which "
                        f"overcommits the resource {name}: tasks require {held}, but the peer has "
                        f"{info.resources.get(name, 0)} (in thousandths of a unit)"
                    ),
                )
