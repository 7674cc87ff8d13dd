"""Check that no task starts before its dependencies have finished.

Invariant: when an attempt starts, all of its task's dependencies have succeeded, or have at least ended if the task
tolerates failures. A manually retried dependency counts as unfinished again, except for dependents that were already
unblocked.
"""

from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.scheduling.model.task import TERMINAL_STATES, State, Task, TaskId


class DependencyOrder(Checker):
    name = "dependency_order"
    trigger = CheckTrigger.EVENTS

    def __init__(self, event_log: MergedEventLog) -> None:
        self._event_log = event_log
        self._submitted: set[TaskId] = set()
        """The IDs of all submitted tasks.

        The checker ignores a dependency whose ID is not in this set. Such an ID refers to a stored result, which the
        cluster passes to a task that resolves conflicting results after a network partition.
        """
        self._ended: set[TaskId] = set()
        self._succeeded: set[TaskId] = set()
        self._dependents: dict[TaskId, list[Task]] = {}
        """Maps each task to the tasks that depend on it."""
        self._failing: set[TaskId] = set()
        """Tasks whose failure handler is running. A failure handler has no dependencies."""
        self._released: set[TaskId] = set()
        """Tasks that were already unblocked when one of their dependencies was retried."""

    def step(self, host: SimHost) -> None:  # noqa: ARG002 - the check is cluster-wide
        for index, event in self._event_log.tasks:
            if event.kind == "submitted":
                self._submitted.add(event.task)
                for task in event.record.after:
                    self._dependents.setdefault(task, []).append(event.record)
            elif event.kind == "retried":
                self._failing.discard(event.task)
                self._on_manual_retry(event.task)
            elif event.kind == "failing":
                self._failing.add(event.task)
            if event.state in TERMINAL_STATES:
                self._ended.add(event.task)
                if event.state is State.SUCCEEDED:
                    self._succeeded.add(event.task)
            elif event.kind == "running" and event.record.after and not self._is_exempt(event.task):
                satisfied = self._ended if event.record.run_after_failure else self._succeeded
                unsatisfied = sorted(self._submitted.intersection(event.record.after) - satisfied)
                if unsatisfied:
                    raise Violation(
                        self.name,
                        (
                            f"log entry {index} starts task {event.task} before its dependency "
                            f"{unsatisfied[0]} is satisfied"
                        ),
                    )

    def _is_exempt(self, task: TaskId) -> bool:
        return task in self._released or task in self._failing

    def _on_manual_retry(self, task: TaskId) -> None:
        waiting = self._dependents.get(task, ())
        self._released.update(other.id for other in waiting if self._ended.issuperset(other.after))
        self._released.discard(task)
        self._ended.discard(task)
