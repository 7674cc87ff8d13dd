"""Check that higher priorities start first and that lower ones still make progress.

Only interchangeable tasks are compared: those with the same namespace, queue and handler and without options.

Invariants:
- While a task waits, at most `MAX_INVERSIONS` tasks of a lower priority start in a row.
- Once a task has waited for `PROMOTION_AGE_MS`, at most `MAX_OVERTAKES` tasks start in a row with the highest waiting
  priority.

Both limits allow for the claims that peers have already sent. A task can also wait for the peer that it is reserved
for, so the first limit applies only after `PROMOTION_AGE_MS` in a run with faults.
"""

from collections import defaultdict

from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.checkers.scheduling.fairness import MAX_SKIPPED_GRANTS
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import State, TaskId
from quorate.scheduling.policy.priority import PROMOTION_AGE_MS, PROMOTION_INTERVAL

MAX_INVERSIONS = MAX_SKIPPED_GRANTS
MAX_OVERTAKES = MAX_SKIPPED_GRANTS + 10 * PROMOTION_INTERVAL


class _QueueModel:
    def __init__(self) -> None:
        self.ready: dict[int, dict[TaskId, int]] = {}
        """For each priority, the time at which each of its ready tasks became ready, oldest first."""
        self.inversions = 0
        self.overtakes = 0

    def discard(self, task: TaskId) -> int | None:
        """Remove a task and return its priority, or None if it was not ready."""
        for priority, tasks in self.ready.items():
            if tasks.pop(task, None) is not None:
                if not tasks:
                    del self.ready[priority]
                return priority
        return None


class PriorityOrder(LedgerChecker):
    name = "priority_order"

    def __init__(self, world: World, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._world = world
        self._queues: dict[tuple[str, str, str], _QueueModel] = defaultdict(_QueueModel)

    def read(self, entry: LedgerEntry) -> None:
        for event in entry.tasks:
            record = event.record
            if record.options is not None:
                continue
            queue = self._queues[event.namespace, event.queue, event.handler]
            priority = queue.discard(event.task)
            if event.state is State.READY:
                queue.ready.setdefault(record.priority, {})[event.task] = entry.elapsed
            elif event.kind == "running" and priority is not None:
                # A dependency runs with the priority that it has inherited.
                is_inherited = record.runtime is not None and record.runtime.inherited_priority is not None
                if not is_inherited:
                    self._check_start(entry, event, queue, priority)

    def _check_start(self, entry: LedgerEntry, event: TaskEvent, queue: _QueueModel, priority: int) -> None:
        waited_ms = {other: entry.elapsed - next(iter(tasks.values())) for other, tasks in queue.ready.items()}
        grace_ms = PROMOTION_AGE_MS if self._world.injected else 0
        is_inverted = any(other > priority and ms >= grace_ms for other, ms in waited_ms.items())
        is_overtaking = any(other < priority and ms > PROMOTION_AGE_MS for other, ms in waited_ms.items())
        queue.inversions = queue.inversions + 1 if is_inverted else 0
        queue.overtakes = queue.overtakes + 1 if is_overtaking and priority >= max(waited_ms) else 0
        if queue.inversions > MAX_INVERSIONS:
            problem = f"{queue.inversions} tasks in a row have started before one with a higher priority"
        elif queue.overtakes > MAX_OVERTAKES:
            problem = f"{queue.overtakes} tasks in a row have overtaken an older one with a lower priority"
        else:
            return
        raise Violation(self.name, f"log entry {entry.at} starts task {event.task}, so {problem}")
