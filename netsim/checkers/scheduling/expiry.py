"""Check that a task with `expires` either starts in time or is dropped.

Invariants:
- No first attempt starts at or after the task's expiry.
- No task is dropped before its expiry, after it has started, or after a manual retry.
- A task that has not started is dropped as soon as the time in the log passes its expiry.

A relative limit is measured by the cluster's age. The simulated clients put no such task in an outbox.
"""

import heapq

from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.scheduling.model.task import TERMINAL_STATES, TaskId


class ExpiryEnforced(LedgerChecker):
    name = "expiry_enforced"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._limits: dict[TaskId, tuple[bool, int]] = {}
        """For each task that can still expire, whether its limit is relative, and when it ends."""
        self._timers: dict[bool, list[tuple[int, TaskId]]] = {True: [], False: []}

    def read(self, entry: LedgerEntry) -> None:
        now = {True: entry.age, False: entry.scheduling_ms}
        for event in entry.tasks:
            self._on_event(entry, event, now)
        for is_relative, timers in self._timers.items():
            while timers and timers[0][0] <= now[is_relative]:
                if (task := heapq.heappop(timers)[1]) in self._limits:
                    raise Violation(self.name, f"task {task} is still waiting after log entry {entry.at}, too late")

    def _on_event(self, entry: LedgerEntry, event: TaskEvent, now: dict[bool, int]) -> None:
        task, options = event.task, event.record.options
        if event.kind == "submitted" and options is not None and (options.expires_in_ms or options.expires_at_ms):
            is_relative = bool(options.expires_in_ms)
            due = entry.age + options.expires_in_ms if is_relative else options.expires_at_ms
            self._limits[task] = (is_relative, due)
            heapq.heappush(self._timers[is_relative], (due, task))
        elif event.kind in ("running", "reconciled", "failing") or event.state in TERMINAL_STATES:
            limit = self._limits.pop(task, None)
            is_late = limit is not None and limit[1] <= now[limit[0]]
            if event.kind == "running" and is_late:
                raise Violation(self.name, f"log entry {entry.at} starts task {task}, which has expired")
            if event.kind == "cancelled" and event.detail == "expired" and not is_late:
                raise Violation(self.name, f"log entry {entry.at} drops task {task}, which has started or still may")
