"""Deadlines by the wall, total timeouts by the life of the cluster: neither early nor late.

Laws:
- What its deadline cancels, or its total timeout fails, has had all its time at that entry of the log.
- After an entry whose time is past the deadline of a live task that wants to be cancelled then, or past its total
  time, the task lives no more. A failure handler has as long as it takes.
"""

import heapq

from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.scheduling.model.task import TERMINAL_STATES, TaskId

TOTAL_TIMEOUT = "TotalTimeout"


class DeadlinesEnforced(LedgerChecker):
    name = "deadline_kept"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._deadlines: list[tuple[int, TaskId]] = []
        self._totals: list[tuple[int, TaskId]] = []
        self._due: dict[TaskId, int] = {}
        """Of live tasks with a total timeout that counts: when it is over."""
        self._live: set[TaskId] = set()
        """With a deadline that cancels."""
        self._failing: set[TaskId] = set()
        """Whose failure is being handled: what they have failed of is told again at their end."""

    def read(self, line: LedgerEntry) -> None:
        for event in line.tasks:
            if event.record.options is not None:
                self._on_event(line, event)
        while self._deadlines and self._deadlines[0][0] <= line.wall_ms:
            at_ms, task = heapq.heappop(self._deadlines)
            if task in self._live:
                raise Violation(
                    self.name, f"task {task} lives on after entry {line.at}, {line.wall_ms - at_ms} ms after its end"
                )
        while self._totals and self._totals[0][0] <= line.elapsed:
            at_ms, task = heapq.heappop(self._totals)
            if self._due.get(task) == at_ms:
                raise Violation(
                    self.name, f"task {task} lives on after entry {line.at}, its total time over since {at_ms} ms"
                )

    def _on_event(self, line: LedgerEntry, event: TaskEvent) -> None:
        task, record, terms = event.task, event.record, event.record.options
        assert terms is not None
        if event.kind in ("submitted", "again"):
            if terms.at_deadline == "cancel" and record.deadline_ms:
                self._live.add(task)
                heapq.heappush(self._deadlines, (record.deadline_ms, task))
            if terms.total_timeout_ms:
                self._due[task] = due = line.elapsed + terms.total_timeout_ms
                heapq.heappush(self._totals, (due, task))
            self._failing.discard(task)
        elif event.kind == "failing" or event.state in TERMINAL_STATES:
            self._check_end(line, event)

    def _check_end(self, line: LedgerEntry, event: TaskEvent) -> None:
        task, record = event.task, event.record
        due = self._due.pop(task, None)
        is_new = task not in self._failing
        if event.kind == "failing":
            self._failing.add(task)
        if event.detail == TOTAL_TIMEOUT and is_new and (due is None or due > line.elapsed):
            raise Violation(self.name, f"entry {line.at} fails {task} for its total timeout, due at {due}")
        if event.state not in TERMINAL_STATES:
            return
        self._live.discard(task)
        if event.kind == "cancelled" and event.detail == "deadline" and record.deadline_ms > line.wall_ms:
            early_ms = record.deadline_ms - line.wall_ms
            raise Violation(self.name, f"entry {line.at} cancels {task} {early_ms} ms before its deadline")
