"""Quotas and throttles are never exceeded.

Laws:
- No submission leaves a namespace with more live tasks than it may have, and no grant with more running ones. Quotas
  are those of the log; in an entry that changes one, the greater holds.
- Of the tasks that name a throttle no more run at once, and no more start within a second of cluster life, than it
  says.
"""

from collections import Counter, deque

from quorate.consensus.protocol.commands import SetNamespace
from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.scheduling.model.group import COMPENSATION_STAGE
from quorate.scheduling.model.options import Throttle
from quorate.scheduling.model.task import TERMINAL_STATES, State, TaskId

NO_LIMIT = 1 << 60


class QuotasEnforced(LedgerChecker):
    name = "quota_kept"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._live: Counter[str] = Counter()
        self._running: Counter[str] = Counter()
        self._running_tasks: set[TaskId] = set()
        self._quotas: dict[str, tuple[int, int]] = {}
        """(live, running) by namespace."""

    def read(self, line: LedgerEntry) -> None:
        quotas = dict(self._quotas)
        for one in line.commands:
            if isinstance(one, SetNamespace):
                live, running = one.live or NO_LIMIT, one.running or NO_LIMIT
                self._quotas[one.name] = (live, running)
                before = quotas.get(one.name, (NO_LIMIT, NO_LIMIT))
                quotas[one.name] = (max(before[0], live), max(before[1], running))
        for event in line.tasks:
            self._on_event(line.at, event, quotas.get(event.namespace))

    def _on_event(self, at: int, event: TaskEvent, quota: tuple[int, int] | None) -> None:
        space = event.namespace
        if event.kind in ("submitted", "again"):
            self._live[space] += 1
            terms = event.record.options
            is_undoing = terms is not None and terms.stage == COMPENSATION_STAGE
            if quota is not None and event.kind == "submitted" and not is_undoing and self._live[space] > quota[0]:
                raise Violation(
                    self.name,
                    f"entry {at} accepts {event.task}, live task {self._live[space]} of {quota[0]} in {space}",
                )
        if event.task in self._running_tasks and event.state is not State.RUNNING:
            self._running_tasks.discard(event.task)
            self._running[space] -= 1
        if event.state in TERMINAL_STATES:
            self._live[space] -= 1
        elif event.kind == "running":
            self._running_tasks.add(event.task)
            self._running[space] += 1
            if quota is not None and self._running[space] > quota[1]:
                raise Violation(
                    self.name,
                    f"entry {at} grants {event.task}, attempt {self._running[space]} of {quota[1]} at once in {space}",
                )


class ThrottlesEnforced(LedgerChecker):
    name = "throttle_kept"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._running: dict[tuple[str, str], set[TaskId]] = {}
        self._starts: dict[tuple[str, str], deque[int]] = {}

    def read(self, line: LedgerEntry) -> None:
        for event in line.tasks:
            terms = event.record.options
            if terms is not None and terms.throttle is not None:
                self._on_event(line, event, terms.throttle)

    def _on_event(self, line: LedgerEntry, event: TaskEvent, throttle: Throttle) -> None:
        key = (event.namespace, throttle.key)
        running = self._running.setdefault(key, set())
        if event.state is not State.RUNNING:
            running.discard(event.task)
        if event.kind != "running":
            return
        running.add(event.task)
        if throttle.running and len(running) > throttle.running:
            raise Violation(
                self.name,
                f"entry {line.at} grants {event.task}; {len(running)} of throttle {throttle.key} run, "
                f"{throttle.running} may",
            )
        if throttle.starts and throttle.per_ms:
            self._check_start_rate(line, event, throttle)

    def _check_start_rate(self, line: LedgerEntry, event: TaskEvent, throttle: Throttle) -> None:
        starts = self._starts.setdefault((event.namespace, throttle.key), deque())
        starts.append(line.elapsed)
        while starts[0] + throttle.per_ms <= line.elapsed:
            starts.popleft()
        if len(starts) > throttle.starts:
            raise Violation(
                self.name,
                f"entry {line.at} grants {event.task}, start {len(starts)} of throttle {throttle.key} within "
                f"{throttle.per_ms} ms; {throttle.starts} may start",
            )
