"""Check that no namespace is starved.

Invariant: while a namespace has eligible ready tasks, the number of consecutive grants to other namespaces is bounded.
The bound is the capacity of all peers for two scheduling rounds, plus one peer's slots for each waiting namespace (a
namespace may have filled a peer while it had no competition). Grants to namespaces with a higher weight count
proportionally less.

After a fault, a task may also wait for its preferred peers, which may be down, until the claim delay expires.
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
        """The time at which each namespace was first skipped."""
        self._ready: dict[str, set[TaskId]] = {}
        """Ready tasks without options, by namespace."""
        self._skipped: dict[str, float] = {}
        """Grants to other namespaces since a namespace was last served or first had ready tasks."""
        self._weights: dict[str, int] = {}
        self._limited: set[str] = set()
        """Namespaces that a quota may block."""
        self._paused: set[tuple[str, str]] = set()
        self._open: set[tuple[str, str]] = set()

    def read(self, entry: LedgerEntry) -> None:
        for command in entry.commands:
            if isinstance(command, SetNamespace):
                self._weights[command.name] = command.weight
                (self._limited.add if command.running else self._limited.discard)(command.name)
                self._skipped.clear()
            elif isinstance(command, SetRollout):
                # Never removed: the peers that have the required version may be down.
                self._paused.add(("rollout", command.name))
            elif isinstance(command, Pause):
                self._paused.add((command.kind, command.name))
            elif isinstance(command, Resume):
                self._paused.discard((command.kind, command.name))
                self._skipped.clear()
        for event in entry.events:
            if isinstance(event, BreakerEvent):
                if event.kind in ("closed", "reset"):
                    self._open.discard((event.breaker, event.name))
                else:
                    self._open.add((event.breaker, event.name))
                self._skipped.clear()
            elif isinstance(event, TaskEvent):
                self._on_task_event(entry.at, event)

    def _on_task_event(self, index: int, event: TaskEvent) -> None:
        namespace = event.namespace
        ready = self._ready.setdefault(namespace, set())
        if event.kind == "running":
            ready.discard(event.task)
            self._skipped.pop(namespace, None)
            if not self._paused and not self._open:
                self._check_grant(index, event, namespace)
        elif event.state is State.READY and event.record.options is None:
            ready.add(event.task)
        else:
            ready.discard(event.task)
        if not ready:
            self._skipped.pop(namespace, None)

    def _check_grant(self, index: int, event: TaskEvent, recipient: str) -> None:
        for namespace, ready in self._ready.items():
            if namespace == recipient or not ready or namespace in self._limited:
                continue
            if namespace not in self._skipped:
                self._skipped[namespace], self._since[namespace] = 0.0, self._world.now
            share = min(1.0, self._weights.get(namespace, 1) / self._weights.get(recipient, 1))
            self._skipped[namespace] = skipped = self._skipped[namespace] + share
            limit = MAX_SKIPPED_GRANTS + SLOTS * sum(map(bool, self._ready.values()))
            if skipped > limit and not self._awaits_preferred_peer(namespace):
                raise Violation(
                    self.name,
                    (
                        f"namespace {namespace} has {len(ready)} ready tasks but was skipped {skipped:.0f} "
                        f"times in a row; entry {index} grants {event.task} of {recipient}"
                    ),
                )

    def _awaits_preferred_peer(self, namespace: str) -> bool:
        world = self._world
        max_delay_s = world.settings_of(world.ids[0]).steal_delay_s * (len(world.ids) - 1)
        return bool(world.injected) and world.now - self._since[namespace] <= max_delay_s
