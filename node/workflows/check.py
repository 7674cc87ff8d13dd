"""Replay a journal without running or writing anything, to check new code before a deploy.

Invariant: the function runs on the runtime of a real attempt. Only the driver differs, which stops where the real one
would begin to work.
"""

import functools
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec

from quorate.conversion.blobs import BlobId
from quorate.conversion.plain import ConversionError
from quorate.conversion.references import is_reference, may_have_references
from quorate.node.handlers.context import Context
from quorate.node.handlers.effects import DEFAULT_STAGING
from quorate.node.handlers.registry import HandlerRegistry
from quorate.node.handlers.values import DetachedFiles, ValueLostError
from quorate.node.invocation.arguments import prepare_arguments
from quorate.node.invocation.calls import copy_variables
from quorate.node.invocation.event_loops import switch_loop
from quorate.node.workflows.actions import Action, EndAttempt, Proceed
from quorate.node.workflows.body import Body, ChildHandle, describe_saga_without_compensations
from quorate.node.workflows.driver import Driver
from quorate.node.workflows.execution import Execution
from quorate.node.workflows.loop import OpenSaga
from quorate.node.workflows.run import run_function
from quorate.node.workflows.values import RecordedValues
from quorate.scheduling.model.handler import BadArguments, Handler, SignalDefinition
from quorate.scheduling.model.journal import CallCancelled, JournalEntry, Signalled, SignalSkipped, Suspend
from quorate.scheduling.model.task import Attempt, AttemptOutcome, Failed, Returned, Succeeded
from quorate.scheduling.workflows.calls import Trigger, describe_call
from quorate.scheduling.workflows.divergence import DivergenceError
from quorate.scheduling.workflows.replay import Replay

_BLOCKED = Returned("the journal has no further entry")


@dataclass
class DryRun:
    """What the code did with a journal."""

    outcome: AttemptOutcome = _BLOCKED
    """`Suspend` if the workflow would be held, `Returned` if it would go on, and otherwise how the function ended."""
    has_accepted_arguments: bool = False
    problems: list[str] = field(default_factory=list)
    """The signals that the code skipped, and the results that it has yet to read and cannot convert."""
    warnings: list[str] = field(default_factory=list)
    """The sagas without compensations, and the calls of open sagas whose compensations have changed."""
    cancelled: list[str] = field(default_factory=list)
    """The children that the code cancelled, although the journal does not have that."""
    signals: dict[str, list[SignalDefinition]] = field(default_factory=dict)
    """By name, the latest object with which the code has read or awaited a signal."""
    unread_signals: dict[int, Signalled] = field(default_factory=dict)
    """The signals that the workflow may still read, by position."""
    published: dict[str, bytes] = field(default_factory=dict)
    """By name, the latest JSON value that the code has published."""


class MemoryFiles(DetachedFiles):
    """Keeps what is written, because a replay reads back the values that it records."""

    def read(self, blob: BlobId, offset: int = 0, size: int = -1) -> bytes:
        if blob not in self:
            raise ValueLostError(f"the large value {blob} is missing")
        return super().read(blob, offset, size)

    def write(self, namespace: str, data: bytes) -> BlobId:
        blob = super().write(namespace, data)
        self[blob] = data
        return blob


class _DryDriver(Driver):
    """Delivers a loaded journal, and ends the attempt if the function still waits after the last entry."""

    on_blocked: Callable[[], None] = staticmethod(lambda: None)

    def next_action(self) -> Action:
        if self._final_records is not None or self._replay.has_undelivered:
            return Proceed()
        self.on_blocked()
        return EndAttempt(_BLOCKED)


class _DryHost:
    """The host of an execution whose driver never waits, sends a request or starts a step."""

    may_cache = False

    def __init__(self, run: DryRun) -> None:
        self._run = run

    def finish(self, outcome: AttemptOutcome) -> None:
        self._run.outcome = outcome


class _DryBody(Body):
    """Notes the types with which the function can read further signals and results."""

    def __init__(self, handler: Handler, execution: Execution, run: DryRun) -> None:
        super().__init__(handler, execution)
        self._run = run
        self._handles = weakref.WeakValueDictionary[str, ChildHandle]()
        """The handles by call ID. They are held weakly, because the function cannot read one that it has dropped."""
        self._open_sagas: list[OpenSaga] = []

    def prepare(self, *args: Any, **kwargs: Any) -> Callable[[], Any]:
        """Prepare a call as usual, and keep its handle for `read_ahead`."""
        start = super().prepare(*args, **kwargs)

        def start_and_note() -> Any:
            handle = start()
            if isinstance(handle, ChildHandle):
                self._handles[handle.id] = handle
            return handle

        return start_and_note

    def _has_unread(self, signal: SignalDefinition) -> bool:
        self._run.signals[signal.name] = [signal]
        return super()._has_unread(signal)

    def enter_saga(self) -> OpenSaga:
        self._open_sagas.append(saga := super().enter_saga())
        return saga

    def exit_saga(self, saga: OpenSaga, raised: BaseException | None) -> Iterator[Trigger]:
        yield from super().exit_saga(saga, raised)
        self._open_sagas = [each for each in self._open_sagas if each is not saga]

    def report_saga_without_compensations(self, saga: OpenSaga) -> None:
        self._run.warnings.append(describe_saga_without_compensations(saga))

    def _note_changed_compensations(self) -> None:
        for saga in self._open_sagas:
            for call in saga.block.list_to_undo():
                pending = saga.compensations.get(call)
                old = call.record.compensation
                new = "" if pending is None else pending.compensation.handler.name
                if not call.is_settled and old != new:
                    change = f"{'now' if new else 'no longer'} undoes {call.record.name}"
                    replacement = f" with {new} instead of {old}" if old and new else ""
                    self._run.warnings.append(f"if its saga fails, the local code {change}{replacement}")

    def read_ahead(self) -> None:
        """Read the recorded results and errors of the handles that the function still has, as it may do later.

        A result that does not convert is noted as a problem. An error whose class has changed ends the run as diverged.
        """
        self._note_changed_compensations()
        for handle in list(self._handles.values()):
            call = handle._call
            if call.outcome is not None and call.outcome.error is not None:
                self.restore_error(call, call.outcome.error)
            if call.outcome is None or call.outcome.result is None:
                continue
            try:
                self.values.read_result(call, handle._converter)
            except DivergenceError as error:
                self._run.problems.append(str(error))
            except ValueLostError as error:
                self._run.problems.append(f"the result of {describe_call(call.record)} cannot be read: {error}")


def create_context(attempt: Attempt, blobs: Mapping[BlobId, bytes], registry: HandlerRegistry) -> Context:
    """Create the context for a replay that only checks new code. It has no peer, so it reads blobs from `blobs`."""
    context = Context(attempt, DEFAULT_STAGING)
    context.blob_files = MemoryFiles(blobs)
    context.find_handler = registry.get
    context.is_dry_run = True
    return context


def dry_run(handler: Handler, context: Context, entries: Sequence[JournalEntry], *, reads_ahead: bool) -> DryRun:
    """Replay the journal of a started workflow, and return a report of what its function did.

    With `reads_ahead`, also examine the values in the journal that the function has yet to read.
    """
    run = DryRun()
    host: Any = _DryHost(run)
    execution = Execution(context, host, copy_variables(), run_function)
    replay = execution.replay
    replay.load(entries)
    # A count beyond the journal's end keeps `Body.is_replaying` true after the last entry, which suppresses all output.
    execution.replayed = len(entries) + 1
    execution.driver = driver = _DryDriver(replay, context, execution.report)
    context.workflow = body = _DryBody(handler, execution, run)
    if reads_ahead:
        driver.on_blocked = body.read_ahead
    original_args = context.args
    with switch_loop(None):  # The caller may be a coroutine.
        execution.run()
    if isinstance(run.outcome, Failed) and run.outcome.error.type == "KeyboardInterrupt":
        raise KeyboardInterrupt  # The attempt has turned the user's Ctrl-C into an outcome.
    run.has_accepted_arguments = context.args is not original_args  # A successful conversion replaces `context.args`.
    run.published = {name: each.value for name, each in replay.publications.pending.items()}
    _note_new_decisions(run, replay)
    if reads_ahead and not isinstance(run.outcome, Succeeded | Failed):  # An ended function reads no more signals.
        run.unread_signals = replay.messages.list_unconverted()
    return run


def _note_new_decisions(run: DryRun, replay: Replay) -> None:
    """Note the signals that the code would skip and the children that it would cancel, unlike the earlier code."""
    for record in replay.write_buffer.records:
        if isinstance(record, SignalSkipped):
            name = replay.messages.signal_at(record.position).name
            run.problems.append(_describe_skip(name, record.position, record.problem))
        elif isinstance(record, CallCancelled):
            cancelled = replay.calls.by_id[record.call].record
            if cancelled.kind != "timer":
                run.cancelled.append(describe_call(cancelled))


def check_arguments(handler: Handler, context: Context) -> str:
    """Return why a handler would not accept the arguments of a task that has not started, or "" if it would."""
    values = RecordedValues(Replay(context.task), context.open_values())
    # A workflow converts its arguments through its journal, which is empty here. A task uses the default conversion.
    read_argument = functools.partial(values.read_argument, handler.converter) if handler.is_workflow else None
    try:
        problem = prepare_arguments(handler, context, read_argument)
    except ValueLostError as error:
        return str(error)
    if problem is None:
        return ""
    if isinstance(problem, Suspend):  # The task would be held instead of failing.
        return problem.reason
    return problem.message


def check_known_arguments(handler: Handler, context: Context) -> str:
    """Return why a handler would not accept the arguments of a task that waits for other tasks' results, or "".

    An argument that may refer to such a result is not converted, because its value is not known yet.
    """
    attempt = context.assignment
    converter = handler.converter
    store = context.open_values()
    values = RecordedValues(Replay(context.task), store)
    try:
        data = store.load(attempt.args, converter.parse)
        if is_reference(data):  # All arguments come from the result of another task.
            return ""
        handler.check_arguments(data)
        for argument in converter.locate_arguments(data):
            if not may_have_references(argument.value):
                values.read_argument(converter, argument, attempt.has_recorded_arguments)
    except (BadArguments, ConversionError, DivergenceError, ValueLostError) as error:
        return str(error)
    return ""


def check_signal(signal: SignalDefinition, position: int, value: bytes, context: Context) -> str:
    """Return why a workflow could not read the stored value of an unread signal, or "" if it could."""
    try:
        # Convert the value as an attempt would. The empty `Replay` has no record of an earlier read, so the value is
        # validated in full. Whatever the read records is discarded with that object.
        RecordedValues(Replay(context.task), context.open_values()).read_signal(signal, position, value)
    except (ConversionError, msgspec.DecodeError, RecursionError) as error:
        return _describe_skip(signal.name, position, str(error))
    except ValueLostError as error:
        return f"the signal {signal.name} (entry {position}) cannot be read: {error}"
    return ""


def _describe_skip(name: str, position: int, problem: str) -> str:
    return f"the local code would skip the signal {name} (entry {position}): {problem}"
