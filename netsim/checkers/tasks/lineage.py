"""Check the parent and the root that tasks record.

Invariants:
- A task that a handler staged has that handler's task as its parent. One that was staged on an island has a parent too.
- A task's root is its parent's root, or the parent itself if that has none.
- A task's lineage never changes, and in the end every peer that knows the task reports the same one.
"""

from quorate.consensus.protocol.commands import AppendJournal, Finish, FinishOp, Reconcile, StageTasks
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import Lineage, Task, TaskId


class LineageRecorded(LedgerChecker):
    name = "lineage_recorded"

    def __init__(self, world: World, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._world = world
        self._lineages: dict[TaskId, Lineage | None] = {}
        self._staged_by: dict[TaskId, TaskId | None] = {}
        """The parent of each staged task. It is None on an island, where a key can stand for another task."""

    def read(self, entry: LedgerEntry) -> None:
        for command in entry.commands:
            if isinstance(command, Finish):
                self._note_staged(command.ops, command.task)
            elif isinstance(command, AppendJournal) and command.tasks is not None:
                self._note_staged((command.tasks,), command.task)
            elif isinstance(command, Reconcile):
                for result in command.results:
                    self._note_staged(result.ops, result.task if result.new is None else None)
        for event in entry.tasks:
            if event.task not in self._lineages:
                self._check_new(event.record)
                self._lineages[event.task] = event.record.lineage
            self._check_unchanged(event.record, f"log entry {entry.at}")

    def _note_staged(self, ops: tuple[FinishOp, ...], parent: TaskId | None) -> None:
        self._staged_by.update((task.id, parent) for op in ops if isinstance(op, StageTasks) for task in op.tasks)

    def _check_new(self, task: Task) -> None:
        lineage, expected = task.lineage, self._staged_by.get(task.id)
        if task.id in self._staged_by and (lineage is None or expected not in (None, lineage.parent)):
            raise Violation(self.name, f"task {task.id} was staged by {expected or 'a task'}, but records {lineage}")
        if lineage is not None and lineage.parent in self._lineages:
            above = self._lineages[lineage.parent]
            root = lineage.parent if above is None else above.root
            if lineage.root != root:
                raise Violation(self.name, f"task {task.id} descends from {root}, but its root is {lineage.root}")

    def _check_unchanged(self, task: Task, source: str) -> None:
        expected = self._lineages[task.id]
        if task.lineage != expected:
            raise Violation(self.name, f"task {task.id} was created with {expected}, but {source} has {task.lineage}")

    def end(self) -> None:
        children = [task for task, lineage in self._lineages.items() if lineage is not None]
        for host in self._world.live():
            assert host.peer is not None
            for task in filter(None, map(host.peer.find, children)):
                self._check_unchanged(task, f"peer {host.id}")
