"""Check unique keys, debouncing and relative delays.

Invariants:
- After each log entry, at most one unfinished task has a given unique key, apart from a debounced task that waits
  for one that has started.
- A submission never returns a task that had finished before the submission was first sent.
- All responses to one idempotency key name the same task, even if that task belongs to another request.
- A delayed task's start time is the time of the log entry that accepted it plus the delay, and it does not run earlier.
- A debounced task waits for its debounce period or its limit, and starts with the arguments of its last submission.
"""

from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.client_record import ClientRecord
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.scheduling.model.task import TERMINAL_STATES, State, TaskId, TaskOptions


class UniqueWhilePending(LedgerChecker):
    name = "unique_while_pending"

    def __init__(self, record: ClientRecord, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._record = record
        self._pending: dict[tuple[str, str, str], dict[TaskId, TaskEvent]] = {}
        self._ended_at: dict[TaskId, int] = {}

    def read(self, entry: LedgerEntry) -> None:
        for event in entry.tasks:
            options = event.record.options
            if options is None or not options.unique_key:
                continue
            pending = self._pending.setdefault((event.namespace, event.handler, options.unique_key), {})
            if event.state in TERMINAL_STATES:
                pending.pop(event.task, None)
                self._ended_at[event.task] = entry.at
            else:
                pending[event.task] = event
                self._ended_at.pop(event.task, None)
        for (_, _, key), pending in self._pending.items():
            if len(pending) > 1 and not _is_debounced_pair(*pending.values()):
                raise Violation(
                    self.name, f"after log entry {entry.at}, tasks {', '.join(pending)} all have the unique key {key!r}"
                )

    def end(self) -> None:
        first: dict[str, TaskId] = {}
        for key, task, sent_at, _, _ in self._record.unique_responses:
            if first.setdefault(key, task) != task:
                raise Violation(self.name, f"the request {key!r} first returned task {first[key]} and later {task}")
            if self._ended_at.get(task, sent_at + 1) <= sent_at:
                raise Violation(self.name, f"the request {key!r} returned task {task}, which had already finished")


def _is_debounced_pair(first: TaskEvent, second: TaskEvent, *others: TaskEvent) -> bool:
    is_debounced = second.record.options is not None and second.record.options.debounce_ms > 0
    return is_debounced and first.attempt > 0 and second.state is State.BLOCKED and not others


class DebounceEnforced(LedgerChecker):
    name = "debounce_enforced"

    def __init__(self, record: ClientRecord, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._record = record
        self._limits: dict[TaskId, float] = {}
        self._start_ages: dict[TaskId, float] = {}
        self._starts: dict[TaskId, tuple[int, bytes]] = {}
        """The log index and the arguments of the first attempt of each debounced task."""

    def read(self, entry: LedgerEntry) -> None:
        for event in entry.tasks:
            task, options = event.task, event.record.options or TaskOptions()
            if not options.debounce_ms:
                continue
            if event.kind in ("submitted", "debounced"):
                limit = self._limits.setdefault(task, entry.age + (options.debounce_max_ms or float("inf")))
                self._start_ages[task] = min(entry.age + options.debounce_ms, limit)
                if event.state is State.SCHEDULED and entry.age >= limit:
                    raise Violation(self.name, f"log entry {entry.at} postpones task {task} beyond its limit")
            elif event.kind == "running":
                self._starts.setdefault(task, (entry.at, event.record.args))
                if entry.age < self._start_ages[task]:
                    raise Violation(self.name, f"log entry {entry.at} starts task {task} during its debounce period")
            elif event.kind == "withdrawn" and event.attempt == 1:
                del self._starts[task]

    def end(self) -> None:
        answered_at: dict[tuple[TaskId, bytes], int] = {}
        for response in self._record.unique_responses:
            answered_at.setdefault((response.task, response.args), response.answered_at)
        for key, task, sent_at, _, args in self._record.unique_responses:
            if task not in self._starts:
                continue
            started_at, used = self._starts[task]
            if used != args and min(started_at, answered_at.get((task, used), started_at)) <= sent_at:
                raise Violation(self.name, f"task {task} ran with arguments that are older than the request {key!r}")


class DelaysEnforced(LedgerChecker):
    name = "delays_enforced"

    def __init__(self, record: ClientRecord, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._delays_ms = record.delays_ms
        self._start_ages: dict[TaskId, int] = {}

    def read(self, entry: LedgerEntry) -> None:
        for event in entry.tasks:
            if event.kind == "submitted" and self._delays_ms.get(event.task):
                self._start_ages[event.task] = entry.age + self._delays_ms[event.task]
                expected = entry.scheduling_ms + self._delays_ms[event.task]
                if event.record.not_before_ms != expected:
                    actual = event.record.not_before_ms
                    raise Violation(self.name, f"task {event.task} has the start time {actual}, expected {expected}")
            elif event.kind == "running" and entry.age < self._start_ages.get(event.task, 0):
                raise Violation(self.name, f"log entry {entry.at} starts task {event.task} before its delay has passed")
