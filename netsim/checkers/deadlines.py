"""Check that task deadlines and total timeouts take effect neither early nor late.

A deadline is a wall-clock time. A total timeout limits the time from submission to completion, across all attempts, and
is measured on the cluster's monotonic clock.

Invariants:
- No task is cancelled before its deadline or failed before its total timeout.
- A task ends as soon as the time in the log passes its total timeout, or passes a deadline whose action is `cancel`.
  The total timeout does not apply to failure handlers. A started workflow is instead asked to clean up at that time,
  and neither limit applies to a cleanup.
"""

import heapq

from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.checker import LedgerChecker
from quorate.netsim.checkers.core.ledger import LedgerEntry
from quorate.scheduling.model.task import TERMINAL_STATES, TaskId, TaskOptions

TOTAL_TIMEOUT = "TotalTimeout"


class DeadlinesEnforced(LedgerChecker):
    _deadlines: list[tuple[int, TaskId]] = []
    _totals: list[tuple[int, TaskId]] = []
    _due: dict[TaskId, int] = {}
    """The time at which each unfinished task's total timeout expires."""
    _live: set[TaskId] = set()
    """Unfinished tasks that are to be cancelled at their deadline."""
    _failing: set[TaskId] = set()
    """Tasks whose failure handler is running, and workflows that clean up after their total timeout.

    If such a task timed out, the timeout appears in two events: when the failure handler starts and when it ends.
    Only the first event is checked.
    """
    _cleaning_up: set[TaskId] = set()
    """Workflows whose cancellation was requested at their deadline. The clocks can go back before they end."""

    def read(self, entry: LedgerEntry) -> None:
        for event in entry.tasks:
            if event.record.options is not None:
                self._on_event(entry, event, event.record.options)
        while self._deadlines and self._deadlines[0][0] <= entry.scheduling_ms:
            at_ms, task = heapq.heappop(self._deadlines)
            if task in self._live:
                raise self.violation(
                    f"task {task} is still unfinished after log entry {entry.at}, {entry.scheduling_ms - at_ms} ms "
                    "past its deadline"
                )
        while self._totals and self._totals[0][0] <= entry.elapsed:
            at_ms, task = heapq.heappop(self._totals)
            if self._due.get(task) == at_ms:
                raise self.violation(
                    f"task {task} is still unfinished after log entry {entry.at}, although its total timeout expired "
                    f"at {at_ms} ms"
                )

    def _on_event(self, entry: LedgerEntry, event: TaskEvent, options: TaskOptions) -> None:
        task = event.task
        record = event.record
        if event.kind in ("submitted", "retried"):
            if options.at_deadline == "cancel" and record.deadline_ms:
                self._live.add(task)
                heapq.heappush(self._deadlines, (record.deadline_ms, task))
            if options.total_timeout_ms:
                self._due[task] = due = entry.elapsed + options.total_timeout_ms
                heapq.heappush(self._totals, (due, task))
            self._failing.discard(task)
            self._cleaning_up.discard(task)
        elif event.kind == "cancel_requested" and event.record.runtime is not None and event.record.runtime.has_journal:
            self._check_request(entry, event)
        elif event.kind == "failing" or event.state in TERMINAL_STATES:
            self._check_end(entry, event)

    def _check_request(self, entry: LedgerEntry, event: TaskEvent) -> None:
        due = self._due.pop(event.task, None)
        self._live.discard(event.task)
        if event.detail == "total_timeout":
            self._failing.add(event.task)
            if due is None or due > entry.elapsed:
                raise self.bad_entry(f"times out workflow {event.task} early (due: {due})")
        elif event.detail == "deadline":
            self._check_deadline_passed(entry, event)
            self._cleaning_up.add(event.task)

    def _check_end(self, entry: LedgerEntry, event: TaskEvent) -> None:
        task = event.task
        due = self._due.pop(task, None)
        is_new = task not in self._failing
        if event.kind == "failing":
            self._failing.add(task)
        if event.detail == TOTAL_TIMEOUT and is_new and (due is None or due > entry.elapsed):
            raise self.bad_entry(f"times out task {task} before its total timeout (due: {due})")
        if event.state not in TERMINAL_STATES:
            return
        self._live.discard(task)
        if event.kind == "cancelled" and event.detail == "deadline" and task not in self._cleaning_up:
            self._check_deadline_passed(entry, event)

    def _check_deadline_passed(self, entry: LedgerEntry, event: TaskEvent) -> None:
        if (early_ms := event.record.deadline_ms - entry.scheduling_ms) > 0:
            raise self.bad_entry(f"cancels task {event.task} {early_ms} ms before its deadline")
