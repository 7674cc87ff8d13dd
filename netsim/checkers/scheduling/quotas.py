"""Check that namespace quotas and throttles are never exceeded.

Invariants:
- A submission never exceeds the namespace's quota of unfinished tasks, and starting a task never exceeds its quota of
  running tasks. In a log entry that changes a quota, the larger value applies. If started workflows alone fill the
  first quota, each of them may have one child beyond it.
- Tasks that share a throttle respect its concurrency limit and its start rate, measured in cluster monotonic time.
  A throttle is no longer checked once its tasks disagree on the limits, because each submission replaces them.
"""

from collections import Counter, defaultdict, deque

from quorate.consensus.protocol.commands import SetNamespace
from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.scheduling.model.options import Throttle
from quorate.scheduling.model.task import TERMINAL_STATES, State, TaskId

NO_LIMIT = 1 << 60


class QuotasEnforced(LedgerChecker):
    name = "quotas_enforced"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._live: Counter[str] = Counter()
        self._running: Counter[str] = Counter()
        self._running_tasks: set[TaskId] = set()
        self._workflows: defaultdict[str, set[TaskId]] = defaultdict(set)
        self._exempt: dict[TaskId, TaskId] = {}
        """The unfinished child that each workflow has beyond the quota."""
        self._quotas: dict[str, tuple[int, int]] = {}
        """The maximum numbers of unfinished tasks and of running tasks in each namespace."""

    def read(self, entry: LedgerEntry) -> None:
        quotas = dict(self._quotas)
        for command in entry.commands:
            if isinstance(command, SetNamespace):
                live, running = command.live or NO_LIMIT, command.running or NO_LIMIT
                self._quotas[command.name] = (live, running)
                before = quotas.get(command.name, (NO_LIMIT, NO_LIMIT))
                quotas[command.name] = (max(before[0], live), max(before[1], running))
        for event in entry.tasks:
            self._on_event(entry.at, event, quotas.get(event.namespace))

    def _is_only_exempt_child(self, event: TaskEvent) -> bool:
        lineage = event.record.lineage
        return lineage is not None and self._exempt.setdefault(lineage.parent, event.task) == event.task

    def _on_event(self, index: int, event: TaskEvent, quota: tuple[int, int] | None) -> None:
        namespace, workflows = event.namespace, self._workflows[event.namespace]
        if event.record.runtime is not None and event.record.runtime.has_journal:
            (workflows.discard if event.state in TERMINAL_STATES else workflows.add)(event.task)
        if event.kind == "restarted":  # Its children run on, but no longer belong to it.
            self._exempt.pop(event.task, None)
        if event.state in TERMINAL_STATES:
            self._exempt = {parent: child for parent, child in self._exempt.items() if child != event.task}
        if event.kind in ("submitted", "retried"):
            self._live[namespace] += 1
            is_over = quota is not None and event.kind == "submitted" and self._live[namespace] > quota[0]
            if quota is not None and is_over and not (len(workflows) >= quota[0] and self._is_only_exempt_child(event)):
                raise Violation(
                    self.name,
                    (
                        f"log entry {index} accepts task {event.task}, so namespace {namespace} has "
                        f"{self._live[namespace]} unfinished tasks; its quota is {quota[0]}"
                    ),
                )
        if event.task in self._running_tasks and event.state is not State.RUNNING:
            self._running_tasks.discard(event.task)
            self._running[namespace] -= 1
        if event.state in TERMINAL_STATES:
            self._live[namespace] -= 1
        elif event.kind == "running":
            self._running_tasks.add(event.task)
            self._running[namespace] += 1
            if quota is not None and self._running[namespace] > quota[1]:
                raise Violation(
                    self.name,
                    (
                        f"log entry {index} starts task {event.task}, so namespace {namespace} has "
                        f"{self._running[namespace]} running tasks; its quota is {quota[1]}"
                    ),
                )


class ThrottlesEnforced(LedgerChecker):
    name = "throttles_enforced"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._running: dict[tuple[str, str], set[TaskId]] = {}
        self._starts: dict[tuple[str, str], deque[int]] = {}
        self._limits: dict[tuple[str, str], set[Throttle]] = {}

    def read(self, entry: LedgerEntry) -> None:
        for event in entry.tasks:
            if (throttle := event.record.throttle) is not None:
                self._on_event(entry, event, throttle)

    def _on_event(self, entry: LedgerEntry, event: TaskEvent, throttle: Throttle) -> None:
        key = (event.namespace, throttle.key)
        limits = self._limits.setdefault(key, set())
        limits.add(throttle)
        if len(limits) > 1:
            return
        running = self._running.setdefault(key, set())
        if event.state is not State.RUNNING:
            running.discard(event.task)
        if event.kind != "running":
            return
        running.add(event.task)
        if throttle.running and len(running) > throttle.running:
            raise Violation(
                self.name,
                (
                    f"log entry {entry.at} starts task {event.task}, so {len(running)} tasks with "
                    f"throttle {throttle.key} are running; the limit is {throttle.running}"
                ),
            )
        if throttle.starts and throttle.per_ms:
            self._check_start_rate(entry, event, throttle)

    def _check_start_rate(self, entry: LedgerEntry, event: TaskEvent, throttle: Throttle) -> None:
        starts = self._starts.setdefault((event.namespace, throttle.key), deque())
        starts.append(entry.elapsed)
        while starts[0] + throttle.per_ms <= entry.elapsed:
            starts.popleft()
        if len(starts) > throttle.starts:
            raise Violation(
                self.name,
                (
                    f"log entry {entry.at} starts task {event.task}, so {len(starts)} tasks with throttle "
                    f"{throttle.key} started within {throttle.per_ms} ms; the limit is {throttle.starts}"
                ),
            )
