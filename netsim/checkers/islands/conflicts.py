"""Whose result stands when islands have come back.

Law: the order in which they come back does not show. Of all that succeeded the rule of the task picks the same
(`keep_first`, `keep_latest`), or each went once into what stands (`merge`). By `keep_majority` it is the cluster's own
end, and the first of the islands' where it had none.
"""

from typing import NamedTuple

from quorate.consensus.protocol.commands import Reconcile, SetResult
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.workers import fences_in
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TERMINAL_STATES, State, Task, TaskId


class CompetingResult(NamedTuple):
    """When it ended, by the clock that counts for it, and where. `result`: None if it did not succeed."""

    stamp: int
    peer: str
    result: bytes | None = None


class ConflictResolutionChecker(LedgerChecker):
    name = "healing_order"

    def __init__(self, world: World, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._world = world
        self._task_by_key: dict[tuple[str, str], TaskId] = {}
        """By namespace and key."""
        self._majority_results: dict[TaskId, CompetingResult] = {}
        """What the cluster itself has come to."""
        self._fences: set[int] = set()
        """Under which that was."""
        self._offline_results: dict[CompetingResult, tuple[TaskId, tuple[str, str], int]] = {}
        """Successes of islands: the task as it was called there, its namespace and key, and the fence it began with."""

    def read(self, line: LedgerEntry) -> None:
        for command in line.commands:
            for deed in command.results if isinstance(command, Reconcile) else ():
                result = next((op.result for op in deed.ops if isinstance(op, SetResult)), None)
                if result is not None:
                    name = ("", "") if deed.new is None else (deed.new.namespace, deed.new.key)
                    self._offline_results[CompetingResult(max(1, deed.ended_stamp), deed.peer, result)] = (
                        deed.task,
                        name,
                        deed.fence,
                    )
        for event in line.tasks:
            if event.kind == "submitted" and event.record.key:
                self._task_by_key[event.record.namespace, event.record.key] = event.task
            elif event.state in TERMINAL_STATES and _island_stamp(event.record) == 0:
                self._majority_results[event.task] = CompetingResult(
                    event.record.ended_stamp, event.record.peer, event.record.result
                )
                self._fences.add(event.fence)

    def end(self) -> None:
        peer = next(machine.peer for machine in self._world.live() if machine.peer is not None)
        overruled = {one.task for one in peer.machine.reconciliation.conflicts() if one.detail}
        ends: dict[TaskId, list[CompetingResult]] = {}
        for end, (task, name, fence) in self._offline_results.items():
            if not fence or fence not in self._fences:
                ends.setdefault(self._task_by_key.get(name, task), []).append(end)
        for task, of_islands in ends.items():
            found = peer.find(task)
            if found is not None and task not in overruled:
                self._check(found, of_islands, self._majority_results.get(task))

    def _check(self, task: Task, of_islands: list[CompetingResult], own: CompetingResult | None) -> None:
        island = None if task.options is None else task.options.island
        rule = "keep_majority" if island is None else island.on_conflict
        ends = [*of_islands, own] if own is not None and own.result is not None else of_islands
        if rule == "merge" and task.state is State.SUCCEEDED:
            went_in = sorted([fence for end in ends for fence in fences_in(end.result or b"")])
            if fences_in(task.result or b"") != went_in:
                raise Violation(self.name, f"{task.id} was to be made of {went_in}, and is {task.result!r}")
        elif rule.startswith("keep"):
            expected = max(ends) if rule == "keep_latest" else min(ends)
            if own is not None and rule == "keep_majority":
                expected = own
            stands = _island_stamp(task) or task.ended_stamp, task.peer
            if stands != expected[:2]:
                raise Violation(self.name, f"{task.id} ended as {stands}; {rule} is {expected}, of {sorted(ends)}")


def _island_stamp(task: Task) -> int:
    return 0 if task.runtime is None else task.runtime.island_stamp
