"""Check the value that scripted workflows publish, which is the index of an action that they have begun.

Invariants:
- The value never decreases or disappears, and its version increases exactly when it changes.
- The value is committed before a later step starts, and no later than the workflow's success.
- Code that has diverged publishes nothing. It sets a value that is lower than all others.
"""

from itertools import pairwise

from quorate.netsim.checkers.core.checker import Checker
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.workflows import read_published
from quorate.scheduling.model.task import State, Task, TaskId


class PublishedInOrder(Checker):
    name = "published_in_order"
    trigger = CheckTrigger.STATE_CHANGE

    _applied: int = 0
    _seen: dict[TaskId, list[tuple[int, int]]] = {}
    """The values and versions of each workflow. They are judged at the end, after the checkers for their causes."""

    def step(self, host: SimHost) -> None:
        machine = host.live_peer.machine
        if machine.index > self._applied:
            self._applied = machine.index
            for task in filter(None, map(machine.tasks.get, self.world.workflows.journals)):
                self._observe(task)

    def _observe(self, task: Task) -> None:
        seen, current = self._seen.setdefault(task.id, [(0, 0)]), read_published(task)
        if current != seen[-1]:
            seen.append(current)

    def end(self) -> None:
        log, leader = self.world.workflows, self.world.leader()
        for label in log.early_steps:
            raise self.violation(f"the step {label} started before the latest value of its workflow was committed")
        for execution in log.executions:
            task = None if leader is None else leader.find(execution.task)
            if task is None:
                continue
            self._observe(task)
            if task.state is State.SUCCEEDED and read_published(task)[0] < execution.published:
                raise self.violation(f"workflow {task.id} succeeded without publishing {execution.published}")
        for task_id, seen in self._seen.items():
            for (old_value, old_version), (value, version) in pairwise(seen):
                if value <= old_value or version <= old_version:
                    raise self.violation(f"workflow {task_id} published these values and versions: {seen}")
