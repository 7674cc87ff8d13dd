"""No namespace starves.

Law: while a namespace has ready tasks that nothing keeps back, others are granted no more between two of its own than
the promise allows: what all peers can take in two scheduling rounds, and, since it may have had all places of a peer
at once while nobody else waited, as many turns of each that waits now; more where their weights are greater.
Once a fault has struck, a task may first be left to its favourites, who may be away, for as long as peers are patient.
"""

from quorate.consensus.protocol.commands import Pause, Resume, SetNamespace, SetRollout
from quorate.consensus.protocol.events import BreakerEvent, TaskEvent
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.checkers.scheduling.rounds import MAX_ROUNDS
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.workers import SLOTS
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import State, TaskId

MAX_CLUSTER_SIZE = 5
MAX_SKIPPED_GRANTS = MAX_ROUNDS * MAX_CLUSTER_SIZE * SLOTS


class NoStarvation(LedgerChecker):
    name = "no_starvation"

    def __init__(self, world: World, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._world = world
        self._since: dict[str, float] = {}
        """When each was first passed over."""
        self._ready: dict[str, set[TaskId]] = {}
        """Plain tasks, by namespace."""
        self._skipped: dict[str, float] = {}
        """Grants to others since its own last one, or since it has ready tasks."""
        self._weights: dict[str, int] = {}
        self._limited: set[str] = set()
        """Namespaces that may be kept back by a quota."""
        self._paused: set[tuple[str, str]] = set()
        self._open: set[tuple[str, str]] = set()

    def read(self, line: LedgerEntry) -> None:
        for command in line.commands:
            if isinstance(command, SetNamespace):
                self._weights[command.name] = command.weight
                (self._limited.add if command.running else self._limited.discard)(command.name)
                self._skipped.clear()
            elif isinstance(command, SetRollout):
                self._paused.add(("rollout", command.name))  # for good: who has the version may be down
            elif isinstance(command, Pause):
                self._paused.add((command.kind, command.name))
            elif isinstance(command, Resume):
                self._paused.discard((command.kind, command.name))
                self._skipped.clear()
        for event in line.events:
            if isinstance(event, BreakerEvent):
                (self._open.discard if event.kind in ("closed", "reset") else self._open.add)(
                    (event.breaker, event.name)
                )
                self._skipped.clear()
            elif isinstance(event, TaskEvent):
                self._on_task_event(line.at, event)

    def _on_task_event(self, at: int, event: TaskEvent) -> None:
        space = event.namespace
        ready = self._ready.setdefault(space, set())
        if event.kind == "running":
            ready.discard(event.task)
            self._skipped.pop(space, None)
            if not self._paused and not self._open:
                self._check_grant(at, event, space)
        elif event.state is State.READY and event.record.options is None:
            ready.add(event.task)
        else:
            ready.discard(event.task)
        if not ready:
            self._skipped.pop(space, None)

    def _check_grant(self, at: int, event: TaskEvent, to: str) -> None:
        for space, ready in self._ready.items():
            if space == to or not ready or space in self._limited:
                continue
            if space not in self._skipped:
                self._skipped[space], self._since[space] = 0.0, self._world.now
            share = min(1.0, self._weights.get(space, 1) / self._weights.get(to, 1))
            self._skipped[space] = passed = self._skipped[space] + share
            if passed > MAX_SKIPPED_GRANTS + SLOTS * sum(
                map(bool, self._ready.values())
            ) and not self._awaits_preferred_peer(space):
                raise Violation(
                    self.name,
                    f"entry {at} grants {event.task} of {to}; {len(ready)} ready tasks of {space} have seen "
                    f"{passed:.0f} grants to others since its last one",
                )

    def _awaits_preferred_peer(self, space: str) -> bool:
        world = self._world
        patience_s = world.settings_of(world.ids[0]).steal_delay_s * (len(world.ids) - 1)
        return bool(world.injected) and world.now - self._since[space] <= patience_s
