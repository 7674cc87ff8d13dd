"""Check that a task's failure handler runs once and that the task still ends as failed.

Invariants:
- The task does not end as failed before its failure handler starts. The handler starts only once, unless the task is
  retried manually.
- The task never succeeds once its failure handler has started.
- The stored result of the failure handler is the one that it actually returned.
"""

from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.workers import HANDLER, result_of
from quorate.scheduling.model.task import State, TaskId


class FailureHandledOnce(LedgerChecker):
    name = "failure_handled_once"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._failing: set[TaskId] = set()

    def read(self, entry: LedgerEntry) -> None:
        for event in entry.tasks:
            options = event.record.options
            if options is not None and options.on_failure is not None:
                self._on_event(entry.at, event)

    def _on_event(self, index: int, event: TaskEvent) -> None:
        task = event.task
        if event.kind == "retried":
            self._failing.discard(task)
        elif event.kind == "failing":
            if task in self._failing:
                raise Violation(self.name, f"log entry {index} starts the failure handler of task {task} a second time")
            self._failing.add(task)
        elif event.state is State.SUCCEEDED and task in self._failing:
            raise Violation(
                self.name, f"log entry {index} marks task {task} as succeeded after its failure handler started"
            )
        elif event.state is State.FAILED:
            if task not in self._failing:
                raise Violation(
                    self.name, f"log entry {index} marks task {task} as failed without running its failure handler"
                )
            handled = event.record.runtime.handled if event.record.runtime is not None else None
            is_simulated = event.record.current_handler == HANDLER  # The results of user handlers cannot be predicted.
            if is_simulated and handled is not None and handled != result_of(event.fence):
                raise Violation(
                    self.name,
                    (
                        f"the stored result {handled!r} of the failure handler of task {task} is not the "
                        f"result that its attempt (fencing token {event.fence}) returned"
                    ),
                )
