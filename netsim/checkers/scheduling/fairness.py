"""Check that no namespace is starved.

Invariant: while a namespace has a task that could run, only a limited number of tasks from other namespaces may start
first. A task from a namespace with a higher weight counts proportionally less toward that limit.

The limit is twice the number of worker slots in the largest simulated cluster. It grows by one peer's worth of slots
for each namespace that has ready tasks, because each namespace may have filled a peer before it had competitors.

In runs with faults, the limit may be exceeded briefly. The scheduler reserves each task for its preferred peers for a
short time, so the task has to wait if those peers are down.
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
        """For each waiting namespace, the time at which another namespace's task first started ahead of its own."""
        self._ready: dict[str, set[TaskId]] = {}
        """The tasks that are ready to run, by namespace.

        Only tasks with default options are tracked, because an option such as a throttle may legitimately delay a task.
        """
        self._skipped: dict[str, float] = {}
        """For each namespace with ready tasks, how many tasks of other namespaces have started while it waited.

        A task from a namespace with a higher weight counts as less than 1.
        """
        self._weights: dict[str, int] = {}
        self._limited: set[str] = set()
        """Namespaces with a quota on running tasks. They are not checked, because the quota may make them wait."""
        self._paused: set[tuple[str, str]] = set()
        self._open: set[tuple[str, str]] = set()

    def read(self, entry: LedgerEntry) -> None:
        for command in entry.commands:
            if isinstance(command, SetNamespace):
                self._weights[command.name] = command.weight
                (self._limited.add if command.running else self._limited.discard)(command.name)
                self._skipped.clear()
            elif isinstance(command, SetRollout):
                # A rollout disables this check for the rest of the run: a task may have to wait because the peers that
                # have its handler version are down.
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
                        f"namespace {namespace} is starved: it has {len(ready)} ready tasks but was "
                        f"skipped {skipped:.0f} times in a row, most recently when log entry {index} "
                        f"started task {event.task} of namespace {recipient}"
                    ),
                )

    def _awaits_preferred_peer(self, namespace: str) -> bool:
        world = self._world
        max_delay_s = world.settings_of(world.ids[0]).steal_delay_s * (len(world.ids) - 1)
        return bool(world.injected) and world.now - self._since[namespace] <= max_delay_s
