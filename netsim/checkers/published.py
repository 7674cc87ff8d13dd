"""Check the value that scripted workflows publish, which is the index of an action that they have begun.

Invariants:
- The value never decreases or disappears, and its version increases exactly when it changes.
- The value is committed before a later step starts, and no later than the workflow's success.
- Code that has diverged publishes nothing.
"""

from quorate.netsim.checkers.core.checker import Checker
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.workflows import DIVERGED_INDEX, read_published
from quorate.scheduling.model.task import State, Task, TaskId


class PublishedInOrder(Checker):
    name = "published_in_order"
    trigger = CheckTrigger.STATE_CHANGE

    _applied: int = 0
    _latest: dict[TaskId, tuple[int, int]] = {}

    def step(self, host: SimHost) -> None:
        machine = host.live_peer.machine
        if machine.index > self._applied:
            self._applied = machine.index
            for task in filter(None, map(machine.tasks.get, self.world.workflows.journals)):
                self._check_order(task)

    def _check_order(self, task: Task) -> None:
        old_value, old_version = self._latest.get(task.id, (0, 0))
        value, version = self._latest[task.id] = read_published(task)
        if value == DIVERGED_INDEX:
            raise self.violation(f"workflow {task.id} published a value of code that had diverged")
        is_newer = value > old_value and version > old_version
        if not is_newer and (value, version) != (old_value, old_version):
            raise self.violation(
                f"workflow {task.id} published {value} as version {version}, after {old_value} as version {old_version}"
            )

    def end(self) -> None:
        log, leader = self.world.workflows, self.world.leader()
        for label in log.early_steps:
            raise self.violation(f"the step {label} started before the latest value of its workflow was committed")
        for execution in log.executions:
            task = None if leader is None else leader.find(execution.task)
            if task is None:
                continue
            self._check_order(task)
            if task.state is State.SUCCEEDED and read_published(task)[0] < execution.published:
                raise self.violation(f"workflow {task.id} succeeded without publishing {execution.published}")
