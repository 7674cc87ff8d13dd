"""Check the limits on starting tasks: quotas, throttles and pauses.

Invariants:
- A submission never exceeds the namespace's quota of unfinished tasks, and starting a task never exceeds its quota of
  running tasks. In a log entry that changes a quota, the larger value applies. If started workflows and throttled
  tasks fill the first quota, each such workflow may have one child beyond it.
- Tasks that share a throttle respect its concurrency limit and its start rate, measured in cluster monotonic time.
  A workflow starts once, and counts until it ends. While all holders are blocked, one more task may start if its root
  task is older than the deploy that declared the throttle.
  A throttle is no longer checked once its tasks disagree on the limits, because each submission replaces them.

A task may start in the same log entry that begins or ends a pause, because a checker cannot see the order of
changes within one entry. A peer without a quorum must obey the pauses that its disk holds.
"""

from collections import Counter, defaultdict

from msgspec import field

from quorate.consensus.fsm.store.throttles import key_of
from quorate.consensus.protocol.commands import OpenSession, Pause, Resume, SetNamespace
from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.checker import LedgerChecker
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.checkers.core.ledger import LedgerEntry
from quorate.netsim.world.host import SimHost
from quorate.scheduling.model.options import Throttle
from quorate.scheduling.model.task import TERMINAL_STATES, State, TaskId

NO_LIMIT = 1 << 60


class QuotasEnforced(LedgerChecker):
    _live: Counter[str] = field(default_factory=Counter)
    _running: Counter[str] = field(default_factory=Counter)
    _running_tasks: set[TaskId] = set()
    _workflows: defaultdict[str, set[TaskId]] = field(default_factory=lambda: defaultdict(set))
    _throttled: defaultdict[str, set[TaskId]] = field(default_factory=lambda: defaultdict(set))
    """The ready tasks that have a throttle, by namespace."""
    _exempt: dict[TaskId, TaskId] = {}
    """The unfinished child that each workflow has beyond the quota."""
    _quotas: dict[str, tuple[int, int]] = {}
    """The maximum numbers of unfinished tasks and of running tasks in each namespace."""

    def read(self, entry: LedgerEntry) -> None:
        quotas = dict(self._quotas)
        for command in entry.commands:
            if isinstance(command, SetNamespace):
                live = command.live or NO_LIMIT
                running = command.running or NO_LIMIT
                self._quotas[command.name] = (live, running)
                before = quotas.get(command.name, (NO_LIMIT, NO_LIMIT))
                quotas[command.name] = (max(before[0], live), max(before[1], running))
        for event in entry.tasks:
            self._on_event(event, quotas.get(event.namespace))

    def _is_only_exempt_child(self, event: TaskEvent) -> bool:
        lineage = event.record.lineage
        return lineage is not None and self._exempt.setdefault(lineage.parent, event.task) == event.task

    def _on_event(self, event: TaskEvent, quota: tuple[int, int] | None) -> None:
        namespace = event.namespace
        workflows = self._workflows[event.namespace]
        if event.record.runtime is not None and event.record.runtime.has_journal:
            (workflows.discard if event.state in TERMINAL_STATES else workflows.add)(event.task)
        if event.kind == "restarted":  # Its children run on, but no longer belong to it.
            self._exempt.pop(event.task, None)
        if event.state in TERMINAL_STATES:
            self._exempt = {parent: child for parent, child in self._exempt.items() if child != event.task}
        if event.kind in ("submitted", "retried"):
            self._live[namespace] += 1
            is_over = quota is not None and event.kind == "submitted" and self._live[namespace] > quota[0]
            waiting = len(workflows) + len(self._throttled[namespace])
            if quota is not None and is_over and not (waiting >= quota[0] and self._is_only_exempt_child(event)):
                raise self.bad_entry(
                    f"accepts task {event.task}, so namespace {namespace} has {self._live[namespace]} unfinished "
                    f"tasks; its quota is {quota[0]}"
                )
        if event.state is State.READY and event.record.throttle is not None:
            self._throttled[namespace].add(event.task)
        else:
            self._throttled[namespace].discard(event.task)
        if event.task in self._running_tasks and event.state is not State.RUNNING:
            self._running_tasks.discard(event.task)
            self._running[namespace] -= 1
        if event.state in TERMINAL_STATES:
            self._live[namespace] -= 1
        elif event.kind == "running":
            self._running_tasks.add(event.task)
            self._running[namespace] += 1
            if quota is not None and self._running[namespace] > quota[1]:
                raise self.bad_entry(
                    f"starts task {event.task}, so namespace {namespace} has {self._running[namespace]} running tasks; "
                    f"its quota is {quota[1]}"
                )


class ThrottlesEnforced(LedgerChecker):
    _running: dict[tuple[str, str], set[TaskId]] = {}
    _starts: dict[tuple[str, str], dict[int, int]] = {}
    """The time of each recent start under a throttle, by fencing token. A withdrawn claim has started nothing."""
    _limits: dict[tuple[str, str], set[Throttle]] = {}
    _workflows: dict[TaskId, tuple[str, str] | None] = {}
    """The throttle of each workflow that has started and not ended."""
    _declared: dict[str, Throttle | None] = {}
    """The throttle of each handler."""
    _declared_at: dict[str, int] = {}
    """The log index of the latest deploy that declared each key."""
    _submitted_at: dict[TaskId, int] = {}
    _blocked: set[TaskId] = set()
    _stalled: set[tuple[str, str]] = set()
    """The throttles whose holders have all been blocked at some time since the latest start."""

    def read(self, entry: LedgerEntry) -> None:
        for command in entry.commands:
            for declared in command.info.declared if isinstance(command, OpenSession) else ():
                throttle = None if declared.options is None else declared.options.throttle
                if throttle is not None and throttle != self._declared.get(declared.name):
                    self._declared_at[throttle.key] = entry.at
                self._declared[declared.name] = throttle
        super().read(entry)

    def _predates_throttle(self, event: TaskEvent, throttle: Throttle) -> bool:
        root = event.task if event.record.lineage is None else event.record.lineage.root
        return self._submitted_at.get(root, NO_LIMIT) <= self._declared_at.get(throttle.key, 0)

    def _track_workflow(self, event: TaskEvent) -> None:
        runtime = event.record.runtime
        (self._blocked.add if event.state is State.BLOCKED else self._blocked.discard)(event.task)
        if event.state in TERMINAL_STATES or event.kind == "debounced":
            key = self._workflows.pop(event.task, None)
            if key is not None:
                self._running.get(key, set()).discard(event.task)
        elif (
            event.kind == "running"
            and runtime is not None
            and runtime.has_journal
            and not runtime.failure_handler.is_active
        ):
            self._workflows[event.task] = key_of(event.record)

    def on_task_event(self, entry: LedgerEntry, event: TaskEvent) -> None:
        self._submitted_at.setdefault(event.task, entry.at)
        has_started = event.task in self._workflows
        self._track_workflow(event)
        if (throttle := event.record.throttle) is None:
            return
        key = (event.namespace, throttle.key)
        limits = self._limits.setdefault(key, set())
        limits.add(throttle)
        if len(limits) > 1:
            return
        if event.kind == "withdrawn":
            self._starts.get(key, {}).pop(event.fence, None)
        running = self._running.setdefault(key, set())
        is_holder = has_started and self._workflows.get(event.task) == key
        if is_holder:
            running.add(event.task)
        elif event.state is not State.RUNNING:
            running.discard(event.task)
        if running and running <= self._blocked:
            self._stalled.add(key)
        if is_holder or event.kind != "running":
            return
        running.add(event.task)
        was_stalled = key in self._stalled
        self._stalled.discard(key)
        if throttle.running and len(running) > throttle.running:
            if was_stalled and self._predates_throttle(event, throttle):
                return
            raise self.bad_entry(
                f"starts task {event.task}, so {len(running)} tasks with throttle {throttle.key} are running; the "
                f"limit is {throttle.running}"
            )
        if throttle.starts and throttle.per_ms:
            self._check_start_rate(entry, event, throttle)

    def _check_start_rate(self, entry: LedgerEntry, event: TaskEvent, throttle: Throttle) -> None:
        key = (event.namespace, throttle.key)
        starts = {fence: at for fence, at in self._starts.get(key, {}).items() if at + throttle.per_ms > entry.elapsed}
        starts[event.fence] = entry.elapsed
        self._starts[key] = starts
        if len(starts) > throttle.starts:
            raise self.bad_entry(
                f"starts task {event.task}, so {len(starts)} tasks with throttle {throttle.key} started within "
                f"{throttle.per_ms} ms; the limit is {throttle.starts}"
            )


def _find_pause(paused: set[tuple[str, str]], namespace: str, queue: str, handler: str, peer: str) -> str:
    """Describe a paused scope that includes an attempt, or return an empty string."""
    names = {"cluster": "", "namespace": namespace, "queue": f"{namespace}/{queue}", "handler": handler, "peer": peer}
    return " ".join(min(paused & names.items(), default=())).strip()


class PausesEnforced(LedgerChecker):
    _paused: set[tuple[str, str]] = set()
    _failure_handlers: dict[TaskId, str] = {}

    def read(self, entry: LedgerEntry) -> None:
        changes = [command for command in entry.commands if isinstance(command, Pause | Resume)]
        paused = self._paused - {(change.kind, change.name) for change in changes}
        for event in entry.tasks:
            handler = self._track_handler(event)
            is_checked = paused and event.kind == "running"
            if is_checked and (scope := _find_pause(paused, event.namespace, event.queue, handler, event.peer)):
                raise self.bad_entry(f"assigns task {event.task} to peer {event.peer} while {scope} is paused")
        for change in changes:
            (self._paused.add if isinstance(change, Pause) else self._paused.discard)((change.kind, change.name))

    def _track_handler(self, event: TaskEvent) -> str:
        """Return the handler that the task runs after this event. It must be called for every task event."""
        options = event.record.options
        if event.kind == "failing" and options is not None and options.on_failure is not None:
            self._failure_handlers[event.task] = options.on_failure.handler
        elif event.kind == "retried":
            self._failure_handlers.pop(event.task, None)
        return self._failure_handlers.get(event.task, event.handler)


class OfflinePausesEnforced(LedgerChecker):
    trigger = CheckTrigger.PERIODIC

    _changes: list[tuple[int, Pause | Resume]] = []

    def read(self, entry: LedgerEntry) -> None:
        self._changes += [(entry.at, command) for command in entry.commands if isinstance(command, Pause | Resume)]

    def step(self, _host: SimHost) -> None:
        for started_at, start in self.unread(self.world.offline_attempts):
            peer = self.world.running(start.peer)
            attempt = start.attempt
            if peer is None or peer.isolated_s < self.world.now - started_at:
                continue  # The peer's log may have changed since.
            paused = self._paused_on_disk(start.peer)
            if scope := _find_pause(paused, attempt.namespace, attempt.queue, attempt.handler, start.peer):
                text = f"peer {start.peer} started task {attempt.task} without a quorum, but its log pauses {scope}"
                raise self.violation(text)

    def _paused_on_disk(self, peer: str) -> set[tuple[str, str]]:
        paused: set[tuple[str, str]] = set()
        for index, command in self._changes:
            if not self.logs[peer].holds(index, self.commits.committed[index].term):
                break
            (paused.add if isinstance(command, Pause) else paused.discard)((command.kind, command.name))
        return paused
