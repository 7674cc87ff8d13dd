"""Check which result is kept when a task ran on several sides of a network partition.

Invariant: the outcome depends on the task's conflict policy, and not on the order in which the minority partitions
(islands) rejoin the cluster.
- `keep_first` and `keep_latest` choose the earliest or the latest of all successful results.
- `merge` includes each result exactly once.
- `keep_majority` chooses the outcome from the majority side, or the earliest minority result if the majority has none.
"""

from typing import NamedTuple

from quorate.consensus.protocol.commands import Reconcile, SetResult
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.workers import fences_in
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TERMINAL_STATES, State, Task, TaskId


class CompetingResult(NamedTuple):
    """The outcome of one attempt of a task that may have run on several sides of a network partition.

    It records when and on which peer the attempt ended. `result` is None if the attempt did not succeed.
    """

    stamp: int
    peer: str
    result: bytes | None = None


class ConflictResolutionChecker(LedgerChecker):
    name = "conflict_resolution"

    def __init__(self, world: World, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._world = world
        self._task_by_key: dict[tuple[str, str], TaskId] = {}
        """Maps (namespace, idempotency key) to a task."""
        self._majority_results: dict[TaskId, CompetingResult] = {}
        """The task outcomes from the majority side of a network partition."""
        self._fences: set[int] = set()
        """The fencing tokens of the attempts that ended on the majority side of a network partition."""
        self._offline_results: dict[CompetingResult, tuple[TaskId, tuple[str, str], int]] = {}
        """The successful results that peers produced while they had no quorum.

        Each maps to the task ID that the peer used, the task's (namespace, idempotency key) and the attempt's fencing
        token.
        """

    def read(self, entry: LedgerEntry) -> None:
        for command in entry.commands:
            for offline in command.results if isinstance(command, Reconcile) else ():
                result = next((op.result for op in offline.ops if isinstance(op, SetResult)), None)
                if result is not None:
                    name = ("", "") if offline.new is None else (offline.new.namespace, offline.new.key)
                    self._offline_results[CompetingResult(max(1, offline.ended_stamp), offline.peer, result)] = (
                        offline.task,
                        name,
                        offline.fence,
                    )
        for event in entry.tasks:
            if event.kind == "submitted" and event.record.key:
                self._task_by_key[event.record.namespace, event.record.key] = event.task
            elif event.state in TERMINAL_STATES and _island_stamp(event.record) == 0:
                self._majority_results[event.task] = CompetingResult(
                    event.record.ended_stamp, event.record.peer, event.record.result
                )
                self._fences.add(event.fence)

    def end(self) -> None:
        peer = next(host.peer for host in self._world.live() if host.peer is not None)
        overruled = {conflict.task for conflict in peer.machine.reconciliation.conflicts() if conflict.detail}
        results: dict[TaskId, list[CompetingResult]] = {}
        for competing, (task, name, fence) in self._offline_results.items():
            if not fence or fence not in self._fences:
                results.setdefault(self._task_by_key.get(name, task), []).append(competing)
        for task, offline in results.items():
            found = peer.find(task)
            if found is not None and task not in overruled:
                self._check(found, offline, self._majority_results.get(task))

    def _check(self, task: Task, offline: list[CompetingResult], majority: CompetingResult | None) -> None:
        island = None if task.options is None else task.options.partition
        rule = "keep_majority" if island is None else island.on_conflict
        results = [*offline, majority] if majority is not None and majority.result is not None else offline
        if rule == "merge" and task.state is State.SUCCEEDED:
            expected_fences = sorted([fence for competing in results for fence in fences_in(competing.result or b"")])
            if fences_in(task.result or b"") != expected_fences:
                raise Violation(
                    self.name,
                    (
                        f"the merged result of task {task.id} should combine the attempts with the "
                        f"fencing tokens {expected_fences}, but is {task.result!r}"
                    ),
                )
        elif rule.startswith("keep"):
            expected = max(results) if rule == "keep_latest" else min(results)
            if majority is not None and rule == "keep_majority":
                expected = majority
            actual = _island_stamp(task) or task.ended_stamp, task.peer
            if actual != expected[:2]:
                raise Violation(
                    self.name,
                    (
                        f"task {task.id} kept the result {actual}, but its conflict policy {rule} should "
                        f"choose {expected} from {sorted(results)}"
                    ),
                )


def _island_stamp(task: Task) -> int:
    return 0 if task.runtime is None else task.runtime.island_stamp
