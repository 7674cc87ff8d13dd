"""Run a sample on the production runtime, with its journal in memory, and list everything that it stores.

Invariants:
- The seed, the clock and the order of events are fixed, so only the runtime determines the transcript.
- A transcript omits what is only displayed, such as source lines, and how the records are divided among writes.
"""

import asyncio
import contextvars
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from quorate.consensus.protocol.commands import AppendJournal, Unknown
from quorate.consensus.protocol.handler_rpc import FindTask, RpcRequest, RpcResponse, TaskReply
from quorate.conversion.plain import encode_json
from quorate.node.handlers.context import Context
from quorate.node.handlers.registry import HandlerRegistry
from quorate.node.invocation.calls import invoke_handler
from quorate.node.invocation.event_loops import switch_loop
from quorate.node.workflows.check import create_context, dry_run
from quorate.node.workflows.run import create_execution
from quorate.node.workflows.step_runs import StepRun
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.journal import (
    AcceptCancel,
    CallCancelled,
    Called,
    Ended,
    JournalEntry,
    JournalEvent,
    JournalPage,
    Observed,
    Patched,
    Raised,
    Record,
    Replied,
    Signalled,
    Started,
    Suspend,
    Tick,
    WorkflowStatus,
)
from quorate.scheduling.model.task import Attempt, AttemptOutcome, Failed, NewTask, State, Succeeded, TaskId

START_MS = 1_700_000_000_000
ROOM = 10_000


class SampleError(Exception):
    """A sample workflow did not succeed."""


class Burst(NamedTuple):
    """Events that are committed together while a workflow is suspended."""

    events: Sequence[JournalEvent] = ()
    """A `Raised` event stands for a failure that has interrupted every timer."""
    delay_s: int = 0
    """The time that passes first."""
    ends_children: bool = False
    """Whether all children end after the events, beginning with the newest one."""


class Recorder:
    """The host, the peer and the clock of one task. At each wait, a workflow receives a burst, or else one event."""

    def __init__(self, registry: HandlerRegistry, runtime: int, task: TaskId, handler: str, args: bytes) -> None:
        self.transcript: list[Any] = [handler, args]
        self.messages: deque[tuple[str, Any]] = deque()
        self.may_cache = True
        self.bursts: deque[Burst] = deque()
        self._registry = registry
        self._runtime = runtime
        self._task = task
        self._handler = handler
        self._args = args
        self._now_ms = START_MS
        self._entries = [JournalEntry(START_MS, Started(b"sample", runtime=runtime))]
        self._delivered = 0
        self._children: dict[TaskId, NewTask] = {}
        self._results: dict[TaskId, bytes] = {}
        self._dependencies: dict[TaskId, bytes] = {}
        self._published: dict[str, bytes] = {}
        self._steps: deque[StepRun] = deque()
        self._outcome: AttemptOutcome | None = None

    def precede_start(self, events: Sequence[JournalEvent]) -> None:
        self._entries[:0] = [JournalEntry(START_MS, event) for event in events]

    def run(self) -> AttemptOutcome:
        """Run the task. Raise `SampleError` if it is a workflow that fails or is held, or whose replay differs."""
        handler = self._registry.get(self._handler)
        assert handler is not None
        if not handler.is_workflow:
            return invoke_handler(handler, self._create_context())
        self._execute(handler)
        while isinstance(self._outcome, Suspend) and not self._outcome.hold:
            self._commit((), self._outcome.status)
            self._wake(self._outcome)
            self._execute(handler)
        if isinstance(self._outcome, AcceptCancel):
            replay = dry_run(handler, self._create_context(), self._entries, reads_ahead=False)
            self.transcript += [isinstance(replay.outcome, AcceptCancel), replay.published, self._published]
            return self._outcome
        outcome = _require_success(self._outcome)
        if outcome.final_write is not None:
            self._commit(outcome.final_write.records, outcome.final_write.status)
        replay = dry_run(handler, self._create_context(), self._entries, reads_ahead=False)
        self.transcript += [outcome.result, _require_success(replay.outcome).result, self._published]
        return outcome

    def _execute(self, handler: Handler) -> None:
        """Run a workflow from its start, until it ends or suspends without being cached."""
        self._delivered = 0
        self._execution = create_execution(handler, self._create_context(), self, contextvars.Context())
        while self._execution.run() is not None:
            self.block(None)

    def _create_context(self) -> Context:
        context = create_context(self._create_attempt(), {}, self._registry)
        context.link = context.peer_clock = self
        return context

    def _create_attempt(self) -> Attempt:
        return Attempt(
            task=self._task,
            handler=self._handler,
            args=self._args,
            attempt=1,
            fence=1,
            timeout_ms=0,
            deadline_ms=0,
            results=self._dependencies,
            namespace="default",
            queue="default",
            principal="",
            labels={},
            trace="",
            journal=self._take_page(),
        )

    # --- The clock ---

    def wall_ms(self) -> int:
        return self._now_ms

    def monotonic(self) -> float:
        return 0.0

    # --- The peer ---

    def call(self, request: RpcRequest) -> RpcResponse:
        if isinstance(request, FindTask):
            return TaskReply(self._task, "default", State.RUNNING)
        return Unknown("a sample has no cluster")

    def send(self, request: RpcRequest, reply: Callable[[RpcResponse], None]) -> None:
        assert isinstance(request, AppendJournal)
        if request.tasks is not None:
            self._children |= {task.id: task for task in request.tasks.tasks}
        self._commit(request.records, request.status)
        if request.signal is not None:
            self.transcript.append(request.signal.value)
            self._append(Signalled(request.signal.name, request.signal.value))
        reply(self._take_page())

    def _commit(self, records: tuple[Record, ...], status: WorkflowStatus) -> None:
        self._published |= {name: each.value for name, each in status.published.items()}
        for record in records:
            self._append(record)
        for record in records:
            if isinstance(record, CallCancelled) and record.call in self._children:
                del self._children[record.call]
                self._append(Ended(record.call))
            elif isinstance(record, Called) and record.kind == "detached":
                del self._children[record.call]

    def _append(self, event: JournalEvent) -> None:
        self._entries.append(JournalEntry(self._now_ms, event))
        # Like any workflow, a ready-made one may gain a parameter that has a default.
        has_defaults = isinstance(event, Observed) and event.kind == "defaults"
        if not (has_defaults and self._handler.startswith("builtin.")):
            self.transcript.append([event.__struct_config__.tag, *_list_replayed_fields(event)])

    def _take_page(self) -> JournalPage:
        start = self._delivered
        self._delivered = len(self._entries)
        return JournalPage(tuple(self._entries[start:]), len(self._entries), ROOM, start=start)

    def _wake(self, wait: Suspend) -> None:
        if len(self._entries) > ROOM:
            raise SampleError("it never ends")
        if self.bursts:
            self._commit_burst(self.bursts.popleft())
        elif self._children:
            self._run_child(self._children.pop(next(iter(self._children))))
        elif self.messages and self.messages[0][0] in wait.status.awaited:
            name, value = self.messages.popleft()
            self._append(Signalled(name, encode_json(value), update=len(self._entries)))
        elif wait.wake_at_ms is not None:
            self._now_ms = max(self._now_ms, wait.wake_at_ms)
            self._append(Tick())
        else:
            raise SampleError(f"it waits forever for {wait.reason}")

    def _commit_burst(self, burst: Burst) -> None:
        self._now_ms += burst.delay_s * 1000
        calls = [entry.event for entry in self._entries if isinstance(entry.event, Called)]
        timers = tuple([call.call for call in calls if call.kind == "timer"])
        for event in burst.events:
            self._append(Raised(timers) if isinstance(event, Raised) else event)
        while burst.ends_children and self._children:
            self._run_child(self._children.popitem()[1])

    def _run_child(self, task: NewTask) -> None:
        child = Recorder(self._registry, self._runtime, task.id, task.handler, task.args)
        child._dependencies = {dependency: self._results[dependency] for dependency in task.after}
        outcome = contextvars.Context().run(child.run)
        self.transcript.append(child.transcript)
        if isinstance(outcome, Failed):
            self._append(Ended(task.id, error=outcome.error))
        else:
            self._results[task.id] = _require_success(outcome).result
            self._append(Ended(task.id, self._results[task.id]))

    # --- The host ---

    def start_step(self, step: StepRun) -> None:
        self._steps.append(step)

    def notify(self) -> None:
        """Do nothing, because every event is posted by this thread."""

    def finish(self, outcome: AttemptOutcome) -> None:
        self._outcome = outcome

    def block(self, timeout_s: float | None) -> None:  # noqa: ARG002 - the clock advances only between attempts
        if self._steps:
            self._run_step(self._steps.popleft())
            return
        wait = self._outcome
        self._outcome = None
        if not isinstance(wait, Suspend):
            raise SampleError("it waits although nothing is running")
        self._commit((), wait.status)
        self._wake(wait)
        self._execution.context.begin_attempt(self._create_attempt())
        self._execution.resume()

    def _run_step(self, step: StepRun) -> None:
        if step.take():
            self.transcript.append(step.context.assignment.args)
            with switch_loop(None):
                step.report(step.invoke(asyncio.run))


def _require_success(outcome: AttemptOutcome | None) -> Succeeded:
    if isinstance(outcome, Succeeded):
        return outcome
    if isinstance(outcome, Failed):
        raise SampleError(f"{outcome.error.type}: {outcome.error.message}")
    raise SampleError(outcome.reason if isinstance(outcome, Suspend) else "it did not finish")


def _list_replayed_fields(event: JournalEvent) -> list[Any]:
    match event:
        case Called():
            flags = [event.undoes, event.has_typed_result]
            return [event.call, event.kind, event.name, event.due_ms, event.fingerprint, *flags]
        case Ended(error=error) if error is not None:
            return [event.call, error.type, error.message, error.kinds, error.attributes]
        case Ended():
            return [event.call, event.result]
        case Observed():
            return [event.kind, event.name, event.value]
        case Replied():
            return [event.position, event.result, event.rejection]
        case CallCancelled(name) | Patched(name):
            return [name]
    return []
