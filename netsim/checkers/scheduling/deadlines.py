"""Check that task deadlines and total timeouts take effect neither early nor late.

A deadline is a wall-clock time. A total timeout limits the time from submission to completion, across all attempts, and
is measured on the cluster's monotonic clock.

Invariants:
- No task is cancelled before its deadline or failed before its total timeout.
- A task ends as soon as the time in the log passes its total timeout, or passes a deadline whose action is `cancel`.
  The total timeout does not apply to failure handlers.
"""

import heapq

from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.scheduling.model.task import TERMINAL_STATES, TaskId

TOTAL_TIMEOUT = "TotalTimeout"


class DeadlinesEnforced(LedgerChecker):
    name = "deadlines_enforced"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._deadlines: list[tuple[int, TaskId]] = []
        self._totals: list[tuple[int, TaskId]] = []
        self._due: dict[TaskId, int] = {}
        """The time at which each unfinished task's total timeout expires."""
        self._live: set[TaskId] = set()
        """Unfinished tasks that are to be cancelled at their deadline."""
        self._failing: set[TaskId] = set()
        """Tasks whose failure handler is running.

        If such a task timed out, the timeout appears in two events: when the failure handler starts and when it ends.
        Only the first event is checked.
        """

    def read(self, entry: LedgerEntry) -> None:
        for event in entry.tasks:
            if event.record.options is not None:
                self._on_event(entry, event)
        while self._deadlines and self._deadlines[0][0] <= entry.scheduling_ms:
            at_ms, task = heapq.heappop(self._deadlines)
            if task in self._live:
                raise Violation(
                    self.name,
                    (
                        f"task {task} is still unfinished after log entry {entry.at}, {entry.scheduling_ms - at_ms} "
                        "ms past its deadline"
                    ),
                )
        while self._totals and self._totals[0][0] <= entry.elapsed:
            at_ms, task = heapq.heappop(self._totals)
            if self._due.get(task) == at_ms:
                raise Violation(
                    self.name,
                    (
                        f"task {task} is still unfinished after log entry {entry.at}, although its total "
                        f"timeout expired at {at_ms} ms"
                    ),
                )

    def _on_event(self, entry: LedgerEntry, event: TaskEvent) -> None:
        task, record, options = event.task, event.record, event.record.options
        assert options is not None
        if event.kind in ("submitted", "retried"):
            if options.at_deadline == "cancel" and record.deadline_ms:
                self._live.add(task)
                heapq.heappush(self._deadlines, (record.deadline_ms, task))
            if options.total_timeout_ms:
                self._due[task] = due = entry.elapsed + options.total_timeout_ms
                heapq.heappush(self._totals, (due, task))
            self._failing.discard(task)
        elif event.kind == "failing" or event.state in TERMINAL_STATES:
            self._check_end(entry, event)

    def _check_end(self, entry: LedgerEntry, event: TaskEvent) -> None:
        task, record = event.task, event.record
        due = self._due.pop(task, None)
        is_new = task not in self._failing
        if event.kind == "failing":
            self._failing.add(task)
        if event.detail == TOTAL_TIMEOUT and is_new and (due is None or due > entry.elapsed):
            raise Violation(
                self.name, f"log entry {entry.at} times out task {task} before its total timeout (due: {due})"
            )
        if event.state not in TERMINAL_STATES:
            return
        self._live.discard(task)
        if event.kind == "cancelled" and event.detail == "deadline" and record.deadline_ms > entry.scheduling_ms:
            early_ms = record.deadline_ms - entry.scheduling_ms
            raise Violation(self.name, f"log entry {entry.at} cancels task {task} {early_ms} ms before its deadline")
