"""The simulator's side of scripted workflows: the port for their workers, and the record of what they did.

The simulator may not import the runtime of workflows. `quorate.testing.scripted` therefore implements the port, with
workflow functions that perform a `WorkflowScript`. They only record what they see, and the checkers verify it.

Invariants:
- A write whose outcome is reported as unknown reaches the peer late or never.
- No traceback reaches a peer, because a run must not depend on paths or on the Python version.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import cached_property
from itertools import pairwise
from typing import NamedTuple, Protocol

import msgspec
from msgspec.structs import replace

from quorate.consensus.protocol.commands import AppendJournal, Unknown
from quorate.consensus.protocol.handler_rpc import RpcRequest, RpcResponse
from quorate.consensus.replica.proposer import ignore
from quorate.netsim.scenario.operations import WorkflowAction
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.timeline import Timeline
from quorate.scheduling.model.journal import (
    Called,
    Ended,
    JournalEvent,
    JournalPage,
    Raised,
    Record,
    Retried,
    SignalsWithdrawn,
    Started,
    TimedOut,
)
from quorate.scheduling.model.task import Attempt, AttemptOutcome, Failed, Stopping, Task, TaskError, TaskId

SYNC_WORKFLOW = "sim.workflow"
ASYNC_WORKFLOW = "sim.async_workflow"
WORKFLOWS = (SYNC_WORKFLOW, ASYNC_WORKFLOW)
"""The names of the handlers of scripted workflows."""
SIGNAL = "number"
UPDATE = "item"
PUBLISHED = "action"
PUBLISHED_GROUP = "group"
PUBLISHED_SERVED = "served"
"""The published names: the index of an action, a third of it, and the index of the latest action that has replied."""
READ_STEP = "r"
"""The suffix in the label of a step that runs for an update which its workflow has read."""
UNCOMPENSATED = " without a compensation"
"""The suffix in the label of a step that takes effect although it fails, and that no saga undoes."""
UNDO_STEP = "undo "
REPORT_STEP = "report "
"""The prefixes in the labels of a compensation, and of the step with which a workflow reports its error."""
DIVERGED_INDEX = -1
"""The value that incompatible code publishes."""
CHANGE_S = 2.0
"""How long incompatible code stays deployed."""
LATE_WRITE_S = (0.002, 0.06, 0.5)
"""The limits on the delay of a late write, so that it arrives before its repetition, after it, or after its attempt."""
DROP_PROBABILITY = 0.2
WHOLE_JOURNAL_BYTES = 1 << 40

Respond = Callable[[RpcResponse], None]


class WorkflowWorkers(Protocol):
    """The workers that run the workflows of one process. They report to its `SimProcess`."""

    def start(self, attempt: Attempt) -> None: ...

    def cancel(self, task: TaskId, fence: int) -> None: ...

    def deliver(self, task: TaskId, fence: int, page: JournalPage) -> None: ...

    def evict(self, task: TaskId) -> None: ...

    def evict_workflows(self) -> None:
        """Empty the cache."""

    def notify_lease_lost(self) -> None: ...

    def kill_all(self) -> None:
        """Stop every function, running or cached, without reporting an outcome."""


class WorkflowScript(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a scripted workflow does. `WorkflowParams` describes most fields.

    The arguments of a child include the defaults, so a new field changes the run of every seed. A new action does not.

    Attributes:
        changed_at: The simulation time of an incompatible deploy.
        start: The index of the first action after the latest restart.
        signals_read: The number of signals that the workflow read before that restart.
        key: The idempotency key of the workflow, if it has to find itself.
    """

    actions: tuple[WorkflowAction, ...]
    is_saga: bool
    run_s: float
    changed_at: float = -CHANGE_S
    needs_operator: bool = False
    depth: int = 0
    throttle: str = ""
    start: int = 0
    signals_read: int = 0
    key: str = ""
    loses_worker: bool = False
    reports_error: bool = False

    @property
    def restarts(self) -> int:
        return self.actions[: self.start].count("restart")

    def encode_arguments(self) -> bytes:
        """Return the arguments of a workflow with this script. The workflow generates the content of `token`."""
        return msgspec.json.encode({"script": self, "token": {}})


@dataclass(eq=False)
class ObservedAttempt:
    """An attempt of a scripted workflow. `journal` has the events that its peer knew when it started."""

    attempt: Attempt
    process: tuple[str, int]
    """The peer and its boot ID."""
    started_at: float
    restarts: int
    journal: list[JournalEvent]
    writes: list[AppendJournal] = field(default_factory=list)
    acknowledged: list[AppendJournal] = field(default_factory=list)
    outcome: AttemptOutcome | None = None
    execution: "ObservedExecution | None" = None
    """The execution that it has begun, or that of the attempt which it may continue."""
    published: int = 0
    """The published value that the attempt knows to be committed."""

    @cached_property
    def started(self) -> Started | None:
        """The entry that identifies its journal."""
        return next((event for event in self.journal if isinstance(event, Started)), None)

    @cached_property
    def rewinds(self) -> int:
        """How often that journal was retried after the function had raised an exception."""
        events = [type(event) for event in self.journal if isinstance(event, Raised | Called | Retried)]
        return list(pairwise(events)).count((Raised, Retried))

    def is_same_pass(self, other: "ObservedAttempt") -> bool:
        return (self.started, self.rewinds) == (other.started, other.rewinds)

    def follows_rewind_of(self, other: "ObservedAttempt") -> bool:
        return self.started == other.started and self.rewinds > other.rewinds


class Observation(NamedTuple):
    """The end of a wait, with the workflow's time. `run` identifies the run of a call that produced its result."""

    label: str
    now_ms: int
    run: tuple[int, int] | None = None
    """The fencing token and, for a step, the number of its `ObservedStep`."""
    value: int | None = None


@dataclass(eq=False)
class ObservedExecution:
    """One call of the function of a scripted workflow, which the cache can extend over several attempts.

    Attributes:
        first: The attempt that called the function.
        fences: The attempts in which the function ran. The token 0 stands for a time without an attempt.
        signals: The values of the signals that it has read.
        served: The value of each update that it has read, by the index of the action.
        children: The ID of each child, by label.
        results: The ID of each call whose result it has received, by label.
        staged: The tasks that its completed steps have submitted.
        compensations: The labels of the compensations of the calls that it has made in a saga.
        kept: The labels of the messages and uncompensated results that it has received after one of those calls.
        sleeps_ms: How far its clock has advanced during each sleep.
        published: The latest value that it has set.
    """

    first: ObservedAttempt
    script: WorkflowScript
    fences: list[int] = field(default_factory=list)
    seen: list[Observation] = field(default_factory=list)
    signals: list[int] = field(default_factory=list)
    served: dict[int, int] = field(default_factory=dict)
    children: dict[str, TaskId] = field(default_factory=dict)
    results: dict[str, TaskId] = field(default_factory=dict)
    staged: list[TaskId] = field(default_factory=list)
    compensations: list[str] = field(default_factory=list)
    kept: list[str] = field(default_factory=list)
    sleeps_ms: list[int] = field(default_factory=list)
    has_returned: bool = False
    published: int = 0

    @property
    def task(self) -> TaskId:
        return self.first.attempt.task

    @property
    def is_changed(self) -> bool:
        """Whether it runs code that does not make the calls in its journal. A retry can void the calls before it."""
        if not 0 <= self.first.started_at - self.script.changed_at < CHANGE_S:
            return False
        return any(isinstance(event, Called) for event in since_last(Retried, self.first.journal))


class ObservedStep(NamedTuple):
    """The start of a step. `attempt` is None if no attempt of its workflow was running in that process."""

    label: str
    attempt: ObservedAttempt | None
    is_compensation: bool
    call: TaskId


class JournalKey(NamedTuple):
    """How many restarts, and how many retries from the start, precede a journal."""

    restarts: int
    starts: int


def since_last(kind: type[JournalEvent], journal: list[JournalEvent]) -> list[JournalEvent]:
    """Return the events after the last one of a kind, or all of them if there is none."""
    last = max([position for position, event in enumerate(journal) if isinstance(event, kind)], default=-1)
    return journal[last + 1 :]


@dataclass(eq=False)
class WorkflowLog:
    """What the scripted workflows of a run have done.

    Attributes:
        attempts: The attempts, by fencing token.
        journals: The journals of each workflow, in order, as the first replica had them.
            A journal can lack its last signals and outcomes if a peer applied them in one step with the restart.
        appended: The same events in the order of their appearance, each with its workflow and its journal.
        rewritten: The workflows in whose journal an event has changed or disappeared.
        early_steps: The steps that started before the value that their workflow had set was committed.
        applied: The highest log index that any peer has applied.
    """

    attempts: dict[int, ObservedAttempt] = field(default_factory=dict)
    executions: list[ObservedExecution] = field(default_factory=list)
    steps: list[ObservedStep] = field(default_factory=list)
    journals: dict[TaskId, dict[JournalKey, list[JournalEvent]]] = field(default_factory=dict)
    appended: list[tuple[TaskId, list[JournalEvent], JournalEvent]] = field(default_factory=list)
    rewritten: list[TaskId] = field(default_factory=list)
    early_steps: list[str] = field(default_factory=list)
    applied: int = 0
    _reached: dict[TaskId, int] = field(default_factory=dict)
    _watchers: dict[TaskId, list[tuple[int, Callable[[], None]]]] = field(default_factory=dict)

    def read_journals(self, host: SimHost) -> None:
        """Copy the new events from a peer that has applied more than any other."""
        machine = host.live_peer.machine
        if machine.index <= self.applied:
            return
        self.applied = machine.index
        for task, journals in self.journals.items():
            if (record := machine.workflows.get(task)) is None:
                continue
            key = JournalKey(record.restarts, max(journals, default=JournalKey(0, 0)).starts)
            journal = journals.setdefault(key, [])
            if record.length == len(journal):
                continue
            current = _read_journal(host, task)
            if _has_begun_again(journal, current):
                journal = journals[key._replace(starts=key.starts + 1)] = []
            new = current[len(journal) :]
            self.appended += [(task, journal, event) for event in new]
            journal += new
            if len(journal) != record.length or not is_same_journal(journal, current):
                self.rewritten.append(task)

    def list_journals(self) -> Iterator[tuple[TaskId, list[JournalEvent]]]:
        return ((task, journal) for task, journals in self.journals.items() for journal in journals.values())

    def journal_of(self, observed: ObservedAttempt) -> list[JournalEvent]:
        """Return the journal to which an attempt has written, including the events after that attempt."""
        return next((each for each in self.journals[observed.attempt.task].values() if observed.started in each), [])

    def count_reached(self, task: TaskId) -> int:
        """Return how many of its actions a workflow has begun."""
        return self._reached.get(task, 0)

    def watch(self, task: TaskId, index: int, callback: Callable[[], None]) -> None:
        """Call a function as soon as a workflow has begun an action. The call may come from the workflow's thread."""
        if index < self.count_reached(task):
            callback()
        else:
            self._watchers.setdefault(task, []).append((index, callback))

    def reach(self, task: TaskId, index: int) -> None:
        self._reached[task] = max(self.count_reached(task), index + 1)
        for watcher in self._watchers.pop(task, ()):
            self.watch(task, *watcher)


class Published(NamedTuple):
    value: int
    version: int


def read_published(task: Task | None) -> dict[str, Published]:
    """Return the published values of a scripted workflow, by name."""
    if task is None or task.runtime is None or task.runtime.published is None:
        return {}
    return {name: Published(int(each.value), each.version) for name, each in task.runtime.published.items()}


def _has_begun_again(earlier: list[JournalEvent], current: list[JournalEvent]) -> bool:
    return any(isinstance(event, Started) and event not in current for event in earlier)


def is_same_journal(earlier: list[JournalEvent], current: list[JournalEvent]) -> bool:
    """Compare two copies of a journal. The value of a signal that another run has received may have been erased."""
    passed_on = {
        at for each in current if isinstance(each, SignalsWithdrawn) and each.next_run for at in each.positions
    }
    pairs = enumerate(zip(earlier, current, strict=False))
    return len(earlier) == len(current) and all(old == new or at in passed_on for at, (old, new) in pairs)


def _read_journal(host: SimHost, task: TaskId) -> list[JournalEvent]:
    return [entry.event for entry in host.live_peer.machine.workflows.read(task, 0, WHOLE_JOURNAL_BYTES).entries]


@dataclass(eq=False)
class WorkflowChannel:
    """Records and disturbs what passes between the workers of one process and its peer.

    Attributes:
        unknown_share: The fraction of the writes whose outcome is reported as unknown.
        running: The attempts that have started and not reported an outcome, by task.
    """

    timeline: Timeline
    log: WorkflowLog
    host: SimHost
    rng: SeededEntropy
    unknown_share: float
    running: dict[TaskId, ObservedAttempt] = field(default_factory=dict)

    def on_start(self, attempt: Attempt) -> None:
        host = self.host
        task = attempt.task
        record = host.live_peer.machine.workflows.get(task)
        restarts = 0 if record is None else record.restarts
        observed = ObservedAttempt(
            attempt, (host.id, host.boot_id), self.timeline.now, restarts, _read_journal(host, task)
        )
        observed.published, _ = read_published(host.live_peer.machine.tasks.get(task)).get(PUBLISHED, (0, 0))
        if attempt.resumed_fence in self.log.attempts:
            observed.execution = self.log.attempts[attempt.resumed_fence].execution
        self.running[task] = self.log.attempts[attempt.fence] = observed
        self.log.journals.setdefault(task, {})

    def begin_execution(self, task: TaskId, script: WorkflowScript) -> ObservedExecution:
        """Record that the running attempt of a workflow has called its function."""
        observed = self.running[task]
        observed.execution = ObservedExecution(observed, script)
        self.log.executions.append(observed.execution)
        return observed.execution

    def on_stopping(self, report: Stopping) -> Stopping:
        """Return the report for the peer."""
        timeout = report.timeout
        if isinstance(timeout, Failed):
            timeout = replace(timeout, error=_make_portable(timeout.error))
        return Stopping("the stack of a workflow", timeout)

    def on_finish(self, attempt: Attempt, outcome: AttemptOutcome) -> AttemptOutcome:
        """Record the outcome of an attempt, and return it for the peer."""
        if isinstance(outcome, Failed):
            outcome = replace(outcome, error=_make_portable(outcome.error))
        self.running.pop(attempt.task).outcome = outcome
        return outcome

    def write(self, request: AppendJournal, respond: Respond, send: Callable[[RpcRequest, Respond], None]) -> None:
        """Pass a write to `send`, or treat it like a proposal that has timed out."""
        request = replace(request, records=tuple(map(_make_record_portable, request.records)))
        observed = self.log.attempts[request.fence]
        observed.writes.append(request)

        def on_response(response: RpcResponse) -> None:
            if isinstance(response, JournalPage):
                observed.acknowledged.append(request)
                if PUBLISHED in request.status.published:
                    observed.published = int(request.status.published[PUBLISHED].value)
            respond(response)

        if not self.rng.with_probability(self.unknown_share):
            send(request, on_response)
            return
        if not self.rng.with_probability(DROP_PROBABILITY):
            self.timeline.after(self.rng.random() * self.rng.choice(LATE_WRITE_S), send, request, ignore)
        self.timeline.after(0.0, respond, Unknown("injected by scenario"))


def _make_record_portable(record: Record) -> Record:
    if isinstance(record, Ended) and record.error is not None:
        return replace(record, error=_make_portable(record.error))
    return replace(record, stack="") if isinstance(record, TimedOut) else record


def _make_portable(error: TaskError) -> TaskError:
    """Remove what depends on the installation, or on the modules that the process has imported."""
    return replace(error, traceback="", namesakes=())
