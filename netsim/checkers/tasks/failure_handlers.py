"""A task with a failure handler that has failed is handled once, and ends as failed.

Laws:
- It does not fail for good before its failure handler has begun; that begins once in a round.
- However the handling ends, the task has not succeeded; what stands as handled is what that attempt returned.
"""

from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.workers import HANDLER, result_of
from quorate.scheduling.model.task import State, TaskId


class FailureHandledOnce(LedgerChecker):
    name = "handled_once"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._failing: set[TaskId] = set()

    def read(self, line: LedgerEntry) -> None:
        for event in line.tasks:
            terms = event.record.options
            if terms is not None and terms.on_failure is not None:
                self._on_event(line.at, event)

    def _on_event(self, at: int, event: TaskEvent) -> None:
        task = event.task
        if event.kind == "again":
            self._failing.discard(task)
        elif event.kind == "failing":
            if task in self._failing:
                raise Violation(self.name, f"entry {at} has the failure of {task} handled for the second time")
            self._failing.add(task)
        elif event.state is State.SUCCEEDED and task in self._failing:
            raise Violation(self.name, f"entry {at} lets {task} succeed, whose failure was being handled")
        elif event.state is State.FAILED:
            if task not in self._failing:
                raise Violation(self.name, f"entry {at} fails {task} for good without its failure handler")
            handled = event.record.runtime.handled if event.record.runtime is not None else None
            is_ours = event.record.current_handler == HANDLER  # of a user's handlers we do not know what they return
            if is_ours and handled is not None and handled != result_of(event.fence):
                raise Violation(self.name, f"{task} was handled under fence {event.fence} with the result {handled!r}")
