"""What the body of a workflow can do: call, sleep, wait for signals, race and compensate.

Invariants:
- A synchronous body lets the replay advance whenever it waits. An async body does so when its event loop is idle.
- Once the function has started to unwind, every durable operation raises `Unwind` and records nothing.
"""

import asyncio
import contextlib
import contextvars
import copy
import functools
import math
import re
import sys
import threading
import warnings
import weakref
import zlib
from collections import Counter
from collections.abc import AsyncIterator, Callable, Coroutine, Generator, Iterable, Iterator, Mapping, Sequence
from random import Random, SystemRandom
from typing import Any, Literal, NoReturn

import msgspec

from quorate.api.selectors import AddressText, check_selector
from quorate.conversion.converter import Converter
from quorate.conversion.durations import Duration, to_seconds
from quorate.conversion.exceptions.task_errors import describe_change, make_task_error
from quorate.conversion.plain import convert_named, encode_json
from quorate.conversion.references import HasOutput, Reference
from quorate.conversion.requests import find_converter, normalize_request
from quorate.conversion.restoration import find_restoration, restoring
from quorate.conversion.untyped import encode_untyped
from quorate.errors import QuorateError, TaskCancelledError, find_origin
from quorate.node.handlers.values import NoRoomError, ValueLostError
from quorate.node.invocation.arguments import stall
from quorate.node.invocation.errors import flatten_group, pass_on_error, to_task_error
from quorate.node.invocation.event_loops import switch_loop
from quorate.node.workflows.actions import Wait
from quorate.node.workflows.branches import Branch
from quorate.node.workflows.children import ChildPayload
from quorate.node.workflows.cleanups import is_running_cleanup
from quorate.node.workflows.closures import find_variables
from quorate.node.workflows.deadlocks import describe_rejected_wait
from quorate.node.workflows.execution import Execution
from quorate.node.workflows.external import ExternalPayload, restore_rejection
from quorate.node.workflows.loop import (
    LAST_MESSAGE,
    LAST_SAGA,
    SAGAS,
    OpenSaga,
    PendingCompensation,
    WorkflowLoop,
    reject_step,
)
from quorate.node.workflows.nondeterminism import describe_changing_call
from quorate.node.workflows.races import Race, listening
from quorate.node.workflows.random_values import RandomStream
from quorate.node.workflows.source_lines import find_source_line
from quorate.node.workflows.steps import StepPayload
from quorate.node.workflows.values import RecordedValues
from quorate.node.workflows.variables import isolate_variables
from quorate.scheduling.model.addresses import Address, build_address
from quorate.scheduling.model.handler import Handler, SignalDefinition
from quorate.scheduling.model.journal import (
    CHANGED_CALL,
    MAX_CANCELLED_RESTARTS,
    REPLY_MAX_BYTES,
    SIGNAL_NAME_DESCRIPTION,
    SIGNAL_NAME_PATTERN,
    CallKind,
    Observed,
    Raised,
    Replied,
    Suspend,
)
from quorate.scheduling.model.outcomes import Cancelled, RestartRequested
from quorate.scheduling.model.task import NO_ROOM, AttemptOutcome
from quorate.scheduling.model.types import TaskError, TaskId
from quorate.scheduling.workflows.arguments import CallArguments
from quorate.scheduling.workflows.calls import Call, Trigger, describe_call
from quorate.scheduling.workflows.compensations import replace_handles
from quorate.scheduling.workflows.divergence import DivergenceError
from quorate.scheduling.workflows.kept_calls import ChangedCallError
from quorate.scheduling.workflows.published import ObsoleteNamesError

POLLS_MAX = 100_000
"""How often a body may poll one thing without waiting in between."""
_HANDLED_AT = "__quorate_handled_at__"
"""The attribute in which an exception has the request count at which the code first handled it.

Attributes with such names are not recorded with an error. A parent would otherwise take its child's count for its own.
"""
_shown_warnings: dict[Any, Any] = {}
"""The registry in which `warnings` notes the sagas that it has already reported."""


class _HandleInBody(HasOutput[Any]):
    """The base of the handles that a body receives. It rejects the methods of a client's handle that need a request."""

    __slots__ = ()
    _workflow: "Body"

    def __hash__(self) -> int:
        return zlib.crc32(self.id.encode())  # The hash of a string differs between processes.

    def __repr__(self) -> str:
        return f"<child {self.id}>"

    def _reject_request(self) -> NoReturn:
        raise TypeError(
            "the body of a workflow cannot update or inspect another task, or await or cancel one that is not its "
            "child, because every replay would repeat the request; "
            "to inspect or cancel it, pass `handle.id` to a @quorate.step that uses a client; "
            "to wait for an answer, let it send a signal"
        )

    info = read = update = retry = state = future = property(_reject_request)

    def signal(self, signal: SignalDefinition | str, value: Any = None, *, key: str = "") -> Any:
        return self._workflow.send_signal(self._recipient, signal, value, key)

    @property
    def _recipient(self) -> ExternalPayload:
        return ExternalPayload(self.id)


class ExternalHandle(_HandleInBody):
    """The handle of a task that is not the workflow's child. It can only be signalled, or passed to another task."""

    def __init__(self, workflow: "Body", task: str, recipient: ExternalPayload) -> None:
        self.id = task
        self._workflow = workflow
        self._payload = recipient

    def __repr__(self) -> str:
        return f"<handle of task {self.id}>"

    @property
    def _recipient(self) -> ExternalPayload:
        return self._payload

    result = exception = done = cancel = property(_HandleInBody._reject_request)
    __await__ = _HandleInBody._reject_request


class ChildHandle(_HandleInBody):
    """The handle of a workflow's child task or step. It is awaitable, and `asyncio.wait` accepts it."""

    __slots__ = ("__weakref__", "_call", "_converter", "_workflow")

    def __init__(self, workflow: "Body", call: Call, converter: Converter | None) -> None:
        self.id = call.id
        self._workflow = workflow
        self._call = call
        self._converter = converter

    def done(self) -> bool:
        """Return whether the call has ended."""
        if self._call.has_fired:
            # Note that the body has seen the call end. A manual retry keeps a failure from which the body has gone on.
            self._workflow.replay.calls.observe(self._call)
        else:
            self._workflow.count_poll(self.id)  # This detects `while not handle.done(): pass`.
        return self._call.has_fired

    def cancelled(self) -> bool:
        return self.done() and isinstance(self.exception(), TaskCancelledError)

    def cancel(self, reason: str = "") -> bool:  # noqa: ARG002 - the signature of `Handle.cancel`
        """Request the cancellation of the call. Return False if it has already ended in another way."""
        self._workflow.check_active()
        self._workflow.replay.calls.cancel(self._call)
        return not self._call.has_fired or self.cancelled()

    def exception(self, timeout: Duration | None = None) -> QuorateError | None:
        """Wait for the call, and return its error, or None if it has succeeded."""
        if not self.done():
            self._workflow.require_sync("`handle.result()`", "`await handle`")
            with self._workflow.timeout(timeout, f"task {self.id} did not finish") as wait:
                wait(self._call)
        self._workflow.replay.calls.observe(self._call)  # A retry must know that the code may depend on this outcome.
        self._call.is_read = True  # A failure that the code has read is not reported as ignored.
        outcome = self._call.outcome
        assert outcome is not None
        if outcome.error is not None:
            return self._workflow.restore_error(self._call, outcome.error)
        # An outcome with neither a result nor an error is a cancellation.
        return TaskCancelledError(self.id, "") if outcome.result is None else None

    def result(self, timeout: Duration | None = None) -> Any:
        """Wait for the call to end. Raise its error, or return its result converted to the annotated type."""
        if (error := self.exception(timeout)) is not None:
            raise error
        # The conversion runs outside the body, so that its errors end the attempt instead of reaching the function.
        is_replaying = self._workflow.is_replaying  # This property is always false in `outside_body`.
        with self._workflow.outside_body():
            return self._workflow.values.read_result(self._call, self._converter, is_replaying=is_replaying)

    def __await__(self) -> Generator[Any, None, Any]:
        try:
            yield from self._workflow.until(self._call).__await__()
        except asyncio.CancelledError:
            # As with an asyncio task, cancelling the wait cancels the call, with two exceptions. An inactive function
            # can record nothing. A branch that is stopped because the function has returned spares its child task.
            branch = self._workflow.branch
            if self._workflow.is_active and (branch is None or not branch.spare(self._call)):
                self.cancel()
            raise
        return self.result()

    def add_done_callback(self, callback: Callable[["ChildHandle"], object]) -> None:
        if self._workflow.loop is None:
            raise TypeError("a synchronous workflow cannot use `add_done_callback`; use `quorate.as_completed`")
        self._call.on_fire(functools.partial(self._notify, callback))

    def remove_done_callback(self, callback: Callable[["ChildHandle"], object]) -> None:
        # `add_done_callback` has registered a partial whose only argument is the callback.
        self._call.callbacks = [each for each in self._call.callbacks if getattr(each, "args", None) != (callback,)]

    def _notify(self, callback: Callable[["ChildHandle"], object]) -> None:
        assert self._workflow.loop is not None
        self._workflow.replay.calls.observe(self._call)
        self._workflow.loop.call_soon(callback, self)


class AsyncChildHandle(_HandleInBody):
    """The result of `await f.asubmit(...)` in a workflow, with the methods of an `AsyncHandle`."""

    def __init__(self, handle: ChildHandle) -> None:
        self.id = handle.id
        self._handle = handle
        self._workflow = handle._workflow

    def __await__(self) -> Generator[Any, None, Any]:
        return self._handle.__await__()

    async def exception(self, timeout: Duration | None = None) -> QuorateError | None:  # noqa: ASYNC109
        async with asyncio.timeout(to_seconds(timeout)):
            await self._workflow.until(self._handle._call)
        return self._handle.exception()

    async def result(self, timeout: Duration | None = None) -> Any:  # noqa: ASYNC109
        await self.exception(timeout)
        return self._handle.result()

    async def done(self) -> bool:
        return self._handle.done()

    async def cancel(self, reason: str = "") -> bool:
        return self._handle.cancel(reason)

    def add_done_callback(self, _callback: object) -> NoReturn:
        """Raise `TypeError` to reject `asyncio.wait`, which calls this method on each object that it waits for.

        `asyncio.wait` calls `done` without `await`. Here that returns a coroutine, so the child would seem finished.
        """
        raise TypeError(
            "asyncio.wait does not accept the handles of `await f.asubmit(...)`; "
            "use `f.submit(...)`, which does not block in a workflow"
        )


class Body:
    """The durable operations of a workflow's function, available as `Context.workflow`."""

    def __init__(self, handler: Handler, execution: Execution) -> None:
        self.handler = handler
        self.execution = execution
        self.replay = execution.replay
        self.values = RecordedValues(execution.replay, execution.values)
        self.loop: WorkflowLoop | None = None
        """The event loop, once the function has returned a coroutine."""
        self.is_in_body = False
        """Whether the application's code is running, and not the driver."""
        self.is_blocking = False
        """Whether the latest wait of the function was in a synchronous call."""
        self.main: Branch | None = None
        """The branch that runs the function itself, in an async body."""
        self.has_ended = False
        """Whether the function has ended. A branch that it has left behind then gets `CancelledError` from any call."""
        self.has_seen_cancellation = False
        """Whether the cancellation has been raised in the function. That happens once, so that it can clean up.

        In an async body, it is also true while the cancellation waits for a cleanup, because an ending then raises it.
        """
        self.is_cancellation_due = False
        """Whether the cancellation has found a synchronous function in a cleanup block, and must be raised after it."""
        self.coroutines: weakref.WeakSet[Coroutine[Any, Any, Any]] = weakref.WeakSet()
        """The coroutines of calls. An unwinding closes them, so that Python does not warn about a missing `await`."""
        self._last_coroutine: tuple[int, str] | None = None
        """The `id` of the latest call's coroutine and a description of the call, to report a missing `await`."""
        self._unawaited_call = ""
        """Describes a call whose coroutine the function has discarded, until `check_awaited` raises the error."""
        self._polls: Counter[str] = Counter()
        """How often the function has polled each thing since it last waited."""
        self._streams: dict[str, RandomStream] = {}
        """The random generators that the function has used so far, by kind: "random" or "uuid"."""
        self._new_attribute_reads: list[tuple[Call, AttributeError]] = []
        """The failed reads of attributes that a deploy has added to the class of a recorded error."""

    def find_generator(self, kind: Literal["random", "uuid"]) -> Random:
        """Return the generator behind `Context.random` or `Context.uuid`, which repeats its values in every replay."""
        if not self.is_in_body or find_restoration() is not None:
            # The caller is not the body, but the default factory of a field in a value that is being converted. A
            # replay uses the recorded result instead of calling the factory, so the body's sequence must not advance.
            return SystemRandom()
        if kind not in self._streams:
            self._streams[kind] = RandomStream(self.replay, kind)
        return self._streams[kind]

    def check_reads(self) -> None:
        """Raise `DivergenceError` if changed code has read something that differs from what earlier attempts saw.

        Either the code has drawn more or fewer random values than before, or it has read an attribute that a deploy has
        added to the class of a recorded error.

        As a side effect, record how far each random generator has advanced, unless an earlier attempt has done so.
        """
        for stream in self._streams.values():
            stream.check()
        while self._new_attribute_reads:
            call, missing = self._new_attribute_reads.pop(0)
            # `hasattr`, or `getattr` with a default, catches the `AttributeError` before it reaches the code, which is
            # harmless. The traceback then has only one frame.
            has_reached_code = missing.__traceback__ is not None and missing.__traceback__.tb_next is not None
            if has_reached_code:
                raise DivergenceError(
                    f"the code reads the attribute `{missing.name}` of the error of {describe_call(call.record)}, "
                    "which was recorded before its class had that attribute; give the attribute a default in the class"
                )

    @property
    def is_active(self) -> bool:
        """Whether the function has neither ended nor started to unwind."""
        return self.execution.outcome is None and not self.has_ended

    @property
    def is_replaying(self) -> bool:
        """Whether the running code has run before or is being unwound, so that its output should be suppressed."""
        execution = self.execution
        return self.is_in_body and (execution.outcome is not None or self.replay.position <= execution.replayed)

    @property
    def branch(self) -> Branch | None:
        """The asyncio task that is running, in an async body."""
        return None if self.loop is None else self.loop.branches.current

    @property
    def validated(self) -> set[bytes]:
        return self.values.validated

    @property
    def attempt_outcome(self) -> AttemptOutcome | None:
        return self.execution.attempt_outcome

    def report_progress(self, done: float, total: float | None, message: str) -> None:
        if self.is_active:
            self.execution.report.progress = done, total, message

    def create_loop(self) -> None:
        """Make the body async. Under a regular decorator, only calling the function shows that it is."""
        self.loop = WorkflowLoop(self.replay, self._start_timer, self, self._hold_deadlocked)
        self.execution.report.loop = self.loop

    def check_active(self) -> None:
        """Raise an exception unless the caller may perform a durable operation now.

        A step may not, and neither may another thread or a function that has ended or is unwinding.
        """
        reject_step()
        if threading.get_ident() != self.execution.thread:
            raise RuntimeError(
                "a workflow cannot make calls from another thread, because a replay could order them differently; "
                "use `f.submit(...)` and `quorate.gather` to run tasks in parallel"
            )
        if self.has_ended:
            raise asyncio.CancelledError  # The caller is a branch that has outlived the workflow's function.
        if self.execution.outcome is not None:  # The function is unwinding, and its cleanup must record nothing.
            self.execution.unwind(self.execution.outcome)

    def require_sync(self, operation: str, advice: str) -> None:
        """Like `check_active`, but also reject a blocking operation in an async body."""
        self.check_active()
        if self.loop is not None:
            raise TypeError(f"{operation} would block the async workflow {self.handler.name}; use {advice}")

    # --- Waiting ---

    def advance(self, *, is_blocking: bool = False) -> Wait | None:
        """Let the driver work until there is an event for the function, deliver that event, and return None.

        If the driver has to wait first, return that `Wait`, after which the caller must call this method again. With
        `is_blocking`, the function is in a synchronous call and cannot yield, so this method waits on its thread
        instead.
        """
        self.check_active()
        self._polls.clear()  # The function really waits, so its earlier polls were no busy wait.
        self.is_blocking = is_blocking
        with self.outside_body():
            self.check_reads()
            while (wait := self.execution.work()) is not None:
                if not is_blocking:
                    return wait
                self.execution.host.block(wait.timeout_s)
            self.replay.advance()
        return None

    def count_poll(self, subject: str) -> None:
        """Count a check that has not blocked, and raise an error if the function repeats it without ever waiting.

        A loop such as `while not handle.done(): pass` would never end. `subject` identifies what was checked.
        """
        self._polls[subject] += 1
        if self._polls[subject] > POLLS_MAX:
            raise RuntimeError(
                f"the workflow {self.handler.name} is in a busy wait, but its calls, signals and clock advance only "
                "while it waits; wait for the handle or signal itself, or sleep for more than 0 seconds in the loop"
            )

    def load(self, stored: bytes) -> Any:
        """Return the JSON data of a dependency's result."""
        with self.outside_body():
            return self.execution.values.load(stored)

    @contextlib.contextmanager
    def outside_body(self) -> Iterator[None]:
        """Run the runtime's own code. An error in the block ends the attempt, and is not raised in the function."""
        was_in_body = self.is_in_body
        self.is_in_body = False
        try:
            with switch_loop(None):  # A step may use asyncio itself.
                yield
        except DivergenceError as error:
            self.diverge(error)
        except NoRoomError:
            self.execution.unwind(NO_ROOM)
        except ValueLostError as error:
            # If this peer has lost its lease, the value may only be out of its reach. `check_active` then raises
            # `Unwind` to return the attempt, so that the workflow is not held.
            self.execution.context.give_up_if_lost()
            self.execution.check_active()
            self.execution.unwind(stall("value_lost", f"a recorded value is unavailable: {error}"))
        # The function must not handle an error that its journal does not have.
        except Exception as error:  # noqa: BLE001
            self.execution.unwind(describe_runtime_error(error))
        finally:
            self.is_in_body = was_in_body

    def diverge(self, error: DivergenceError) -> NoReturn:
        """Unwind the function and stall the workflow, because the body does not match its journal.

        The cluster tries the workflow again for a while, and then holds it. A deadlock is held at once, and so is a
        retry that has changed a kept call, because no deploy resolves these.
        """
        if isinstance(error, ChangedCallError):
            self.execution.unwind(stall(CHANGED_CALL, str(error)))
        # Unchanged code can diverge too. A branch may be stuck at a global `asyncio.Lock` that was free in an earlier
        # attempt, and so omit its recorded calls. That deadlock is the real cause, so it is reported instead.
        if self.loop is not None:
            wait_for_global_object = self.loop.describe_deadlock(is_idle=False)
            if wait_for_global_object:
                self._hold_deadlocked(wait_for_global_object)
        self.execution.unwind(stall("diverged", f"{error}{describe_changing_call(self.handler.function)}"))

    def check_error(self, error: BaseException) -> None:
        """Hold the workflow if asyncio has raised `error` because the body awaited an object of another event loop.

        The error depends on the process and not on the journal, so it must cause no failure and no compensation. The
        wait is reported as a deadlock instead.
        """
        if self.loop is not None and (deadlock := describe_rejected_wait(error)):
            self._hold_deadlocked(deadlock)

    def _hold_deadlocked(self, reason: str) -> NoReturn:
        self.execution.unwind(stall("deadlocked", reason))

    def restore_error(self, call: Call, error: TaskError) -> QuorateError:
        """Return the exception of a failed call.

        Hold the workflow if a deploy has changed the error's class, so that an `except` clause could now miss it.
        """
        # A lookup or signal fails only by a rejection, so the body gets the error that a client would get.
        if call.record.kind in ("find", "send"):
            return restore_rejection(call, error)
        fields = self._keep_first_wording(call, error).to_fields()
        if not self.handler.name.startswith("builtin."):  # A ready-made workflow treats all errors alike.
            change = describe_change(fields, was_raised_here=call.record.kind == "step")
            if change:
                self.diverge(DivergenceError(f"{describe_call(call.record)} failed with {error.type}, but {change}"))
        # The callback lets `check_reads` detect the read of an attribute that a deploy has added to the error's class.
        return make_task_error(call.id, fields, functools.partial(self._note_new_attribute, call))

    def _keep_first_wording(self, call: Call, error: TaskError) -> TaskError:
        """Return an error in the words in which the workflow first saw it, even if this release has other words.

        The cluster stores an error that it detects itself, such as a total timeout, as a code, and each release turns
        the code into text. The body may pass that text to a call, so the first read records it in the journal. Any
        other error is stored with its text, and needs no record.
        """
        assert call.outcome is not None
        key = str(call.position - 1)  # The position of the call's `Ended` entry. `call.position` is just after it.
        if recorded := self.replay.observations.find("message", key):
            first_wording = msgspec.json.decode(recorded[0].value or b'""', type=str)
            return error.with_message(first_wording)
        if error.coded is not None:
            wording = msgspec.json.encode(error.text)
            self.replay.observations.record(Observed("message", key, wording, namespace=call.outcome.namespace))
        return error

    def _note_new_attribute(self, call: Call, missing: AttributeError) -> None:
        if self.is_in_body:
            self._new_attribute_reads.append((call, missing))

    def block(self, *triggers: Trigger, is_shielded: bool = False) -> None:
        """Advance the replay until one of the triggers has fired.

        Raise the workflow's cancellation instead, unless `is_shielded` is set or the body has already received it.
        """
        self.check_active()
        # If the workflow is suspended here, the replay must know which children it waits for. Unlike an `await`, a
        # blocking wait adds no callback to a child, so the triggers are registered explicitly.
        self.replay.calls.watch(triggers)
        try:
            while not any(trigger.has_fired for trigger in triggers):
                if not is_shielded:
                    self._check_cancellation()
                self.advance(is_blocking=True)
        finally:
            self.replay.calls.unwatch(triggers)

    def _check_cancellation(self) -> None:
        """Raise the workflow's cancellation once, and not in a cleanup block. Of an async body, `main` receives it."""
        if not self.replay.cancellation.has_fired or self.has_seen_cancellation:
            return
        if self.loop is None:
            self.is_cancellation_due = is_running_cleanup()
            if not self.is_cancellation_due:
                self.has_seen_cancellation = True
                raise Cancelled
        elif self.main is not None and self.branch is self.main:
            self.has_seen_cancellation = True
            if not self.main.is_in_cleanup_block:
                raise asyncio.CancelledError
            self.loop.branches.stop_after_cleanup(self.main)

    def _raise_if_due(self) -> None:
        """Raise a cancellation that has waited for a cleanup of the running code, if that cleanup is over."""
        if self.loop is not None:
            self.loop.branches.raise_if_stop_due()
        elif self.is_cancellation_due:
            self._check_cancellation()

    def restart(self, arguments: bytes) -> NoReturn:
        """Raise `RestartRequested`, or raise the cancellation instead if one was pending before this journal began.

        A restart carries a pending cancellation over to the new journal, where the function receives it only at a wait.
        Without this check, a function that always restarts without waiting could never be cancelled.
        """
        cancellation = self.replay.early_cancellation
        has_read_signals = bool(self.replay.messages.read_counts)
        if cancellation is None:
            raise RestartRequested(arguments)
        # A run that has read a signal may restart again, to read the other signals that preceded the cancellation.
        if has_read_signals and cancellation.restarts < MAX_CANCELLED_RESTARTS:
            raise RestartRequested(arguments)
        self.block(self.replay.cancellation, is_shielded=True)  # This delivers the cancellation without raising it.
        self._check_cancellation()  # This raises it, unless the function has already received it.
        raise RestartRequested(arguments)

    async def until(self, trigger: Trigger) -> None:
        """Wait for a trigger in an async body."""
        self.check_active()
        if self.loop is None:
            raise TypeError(f"the workflow {self.handler.name} cannot await, because it is not an `async def` function")
        if not trigger.has_fired:
            future = self.loop.create_future()
            with listening(trigger, lambda: None if future.done() else future.set_result(None)):
                await future

    async def await_shielded(self, triggers: Iterable[Trigger]) -> None:
        """Wait for each trigger in turn, and only then raise a cancellation that has arrived meanwhile."""
        cancellation = None
        for trigger in triggers:
            while not trigger.has_fired:
                try:
                    await self.until(trigger)
                except asyncio.CancelledError as caught:
                    self.check_active()  # A function that has ended or is unwinding must not wait again.
                    cancellation = caught
        if cancellation is not None:
            raise cancellation

    @contextlib.contextmanager
    def timeout(self, timeout: Duration | None, problem: str) -> Iterator[Callable[[Trigger], None]]:
        """Yield a function that waits for a trigger, and raises `TimeoutError` with `problem` if the time is over.

        All waits share one timer. The timer starts only when a wait has to block, so reading a value that is already
        available adds nothing to the journal.
        """
        seconds = math.inf if timeout is None else _to_seconds(timeout)
        due_ms = None if seconds == math.inf else self.replay.timers.now_ms + math.ceil(seconds * 1000)
        timer: Call | None = None

        def wait(trigger: Trigger) -> None:
            """Block until `trigger` fires, or raise `TimeoutError` once the workflow's clock has reached `due_ms`."""
            nonlocal timer
            if due_ms is None:  # There is no time limit.
                self.block(trigger)
            elif timer is not None:  # An earlier wait has started the timer.
                self.block(trigger, timer)
            elif not trigger.has_fired and due_ms > self.replay.timers.now_ms:  # This is the first wait that blocks.
                timer = self._start_timer(due_ms)
                self.block(trigger, timer)
            if not trigger.has_fired:
                # The timer has fired, or the time was over before a timer was needed, as with a timeout of 0.
                self.count_poll(problem)  # A loop of such waits would never let the replay advance.
                raise TimeoutError(f"{problem} within {seconds:g} s")

        try:
            yield wait
        finally:
            if timer is not None and self.is_active:
                self.replay.calls.cancel(timer)

    def _start_timer(self, due_ms: int) -> Call:
        """Request a timer. It belongs to the open sagas, so a retry that runs one of them again discards it."""
        self.check_active()
        self.check_awaited()
        # Only the note in the exception is needed. A retry counts every timer after the error as a reaction to it.
        self._note_handled_error()
        timer = self.replay.calls.start_timer(due_ms, find_source_line())
        for saga in SAGAS.get():
            saga.block.calls.append(timer)
        return timer

    def sleep(self, duration: Duration) -> None:
        self.require_sync("`sleep`", "`await asyncio.sleep(seconds)`")
        with contextlib.suppress(TimeoutError), self.timeout(_to_seconds(duration), "") as wait:
            wait(Trigger())  # Nothing fires this trigger, so the timeout ends the wait.

    # --- Calls ---

    def prepare(
        self, request: Mapping[str, Any], step: Handler | None = None, *, is_detached: bool = False
    ) -> Callable[[], Any]:
        """Check a call and copy its arguments. Return a function that requests the call and returns its handle.

        The two are separate because a call in a coroutine is requested later than it is written. `step` is the handler
        of an inline step, or None for a task.
        """
        self.check_active()
        self.check_awaited()
        kind: CallKind = "detached" if is_detached else "task"
        if step is not None:
            kind = "step"
        if kind == "task" and (field := next(filter(request.get, ("key", "unique_key")), None)):
            raise TypeError(
                f"{field}: the child of a workflow is submitted exactly once and cannot be another submission's "
                "duplicate; omit the option, or use `quorate.current().submit_detached`"
            )
        if step is not None and request.get("after"):
            raise TypeError(f"step {step.name} cannot receive a handle; pass the result instead")
        line = find_source_line()
        converter = find_converter(request)
        # A manual retry must know whether the call only reacts to an exception, as in an `except` block.
        handles_error = self._note_handled_error()
        normalized = normalize_request(request)
        args = normalized.get("args") or {}
        arguments = self._identify_arguments(args, converter)
        # Without `run_after_failure`, a failed dependency fails this call, so reading this call's error handles both.
        dependencies = () if request.get("run_after_failure") else tuple(normalized.get("after") or ())
        # The arguments and context variables are copied now, because the body may change them before the call starts.
        payload = self._build_payload(request, args, step, isolate_variables())
        undo = None
        # A saga cannot wait for a detached task, so a compensation could overtake it.
        if converter is not None and converter.compensation is not None and not is_detached:
            undo = PendingCompensation(converter.compensation, copy.deepcopy(request), isolate_variables())

        def start() -> ChildHandle | ExternalHandle:
            """Request the call that was prepared above, and return the handle that the body receives for it."""
            call = self._request(kind, request["handler"], arguments, line, undo)
            call.payload = payload
            call.dependencies = dependencies
            call.handles_error = handles_error
            if kind == "detached":
                # If a task with the same key already exists, the cluster creates no task with `call.id`. The handle
                # therefore sends its signals to the key, if the request has one.
                target = _find_address(request) or call.id
                return ExternalHandle(self, call.id, ExternalPayload(target))
            return ChildHandle(self, call, converter)

        return start

    def _build_payload(
        self, request: Mapping[str, Any], args: Any, step: Handler | None, variables: contextvars.Context
    ) -> ChildPayload | StepPayload:
        """Return what the driver needs to start a call. `args` are the normalized arguments of `request`."""
        if step is None:
            return ChildPayload(copy.deepcopy(request), variables)
        # A replay does not run the step again, so the body's variables that it can assign with `nonlocal` are watched
        # for changes.
        return StepPayload(step, encode_json(args), variables, find_variables(step.function, self.handler.function))

    def _identify_arguments(self, data: Any, converter: Converter | None) -> CallArguments:
        """Return the arguments in the form in which they are compared with those of recorded calls.

        An encoder of the application may give another output for the same value each time, for example if it encrypts.
        Such an argument is replaced by the encoding that the journal has for its value, which is recorded now if it is
        new.
        """
        if converter is not None and converter.compare_arguments and converter.codecs.custom:
            with self.outside_body():
                data = self.values.encodings.stabilize(converter, data)
        return CallArguments(data, converter)

    def _request(
        self, kind: CallKind, name: str, arguments: CallArguments, line: str, undo: PendingCompensation | None = None
    ) -> Call:
        """Request a call, and register it with the open sagas and the running branch.

        `line` is the place in the body's source code that makes the call.
        """
        self.check_active()
        # Code that was cleaning up when it was cancelled must not start new work afterwards.
        if self.loop is not None or self.is_cancellation_due:
            self._raise_if_due()
        sagas = SAGAS.get()
        declared = undo.compensation if undo is not None and sagas else None
        compensation = "" if declared is None else declared.handler.name
        is_rewound = bool(sagas) and sagas[-1].block.is_rewound
        try:
            call = self.replay.calls.request(
                kind, name, arguments, line, compensation=compensation, is_rewound=is_rewound
            )
        except ChangedCallError as error:
            self.diverge(error)
        except msgspec.DecodeError as error:  # The fingerprint of a recorded call has another format.
            self.execution.unwind(describe_runtime_error(error))
        # `origin` identifies the requesting branch. If that branch may be reacting to the cancellation of a step, for
        # example with a rollback, the call does not start until the step has stopped.
        call.origin = None if self.branch is None else self.branch.origin
        # A child workflow may wait for days, and can undo its own calls when it is cancelled.
        call.must_finish = declared is not None and declared.takes_result and not declared.undone.is_workflow
        for saga in sagas:
            saga.block.calls.append(call)
            if undo is not None:
                saga.compensations[call] = undo
        if kind == "detached":  # Neither a saga nor a branch cancels a detached task.
            return call
        for saga in sagas:
            saga.started.append(call)
        if self.branch is not None:
            self.branch.add(call)  # If the call is part of the branch's cleanup, an ending must not cancel it.
        return call

    def _note_handled_error(self) -> bool:
        """Return whether the code is handling an exception, and note in it how many requests the code had made.

        If the exception later fails the workflow, that number tells a retry which calls were only a reaction to it.
        """
        error = sys.exception()
        if error is not None:
            # The note is in the exception, because a reference to it would keep its frames for the whole workflow.
            vars(error).setdefault(_HANDLED_AT, self.replay.calls.request_count)
        return error is not None

    def describe_failure(self, exception: BaseException | None) -> Raised:
        """Return the `Raised` entry for a function that has failed, which says what a retry does with each call.

        `exception` is None if the workflow was cancelled, or if it fails without an exception, for example because its
        result is too large.

        As a side effect, `Replay.describe_failure` removes unrecorded steps and timers from the write buffer.
        """
        chain = [] if exception is None else list(_walk_errors(exception, set()))
        # `causes` are the calls whose errors have led to the exception. `handled_at` has the request counts at which
        # the code first handled the errors in the chain. The replay uses both to find where the failure began.
        causes = [cause for error in chain for cause in _find_causes(error, self.replay.timers.last_expired)]
        handled_at = [vars(error)[_HANDLED_AT] for error in chain if _HANDLED_AT in vars(error)]
        raised = self.replay.describe_failure(set(causes), handled_at)
        # `failed_calls` names the calls to blame, and is empty if no call has caused the exception. Besides the causes,
        # it has parallel calls whose errors never reached the function. `list_failed` finds these among the calls that
        # a retry repeats.
        failed = [*causes, *raised.repeated] if causes else []
        return msgspec.structs.replace(raised, failed_calls=self.replay.calls.list_failed(failed))

    def submit_async(self, request: Mapping[str, Any]) -> Any:
        return AsyncChildHandle(self.prepare(request)())

    def call(self, handler: Handler, request: Mapping[str, Any], *, is_step: bool) -> Any:
        """Call a task or step. Return its result or, if both it and the body are async, a coroutine."""
        start = self.prepare(request, handler if is_step else None)
        # A synchronous body has no `self.loop`, so a running event loop is one that its own code has started.
        if self.loop is None and asyncio._get_running_loop() and handler.is_async:
            raise TypeError(
                f"the workflow {self.handler.name} cannot call {handler.name} inside `asyncio.run`; "
                "declare the workflow with `async def`, or make the call without an event loop and without `await`"
            )
        if self.loop is not None and handler.is_async:
            return self._create_coroutine(handler.name, start)
        # An async body may block only on a synchronous step. For a task, it can await a handle instead.
        if not is_step:
            name = getattr(handler.function, "__name__", "f")
            self.require_sync(f"calling the synchronous task {handler.name}", f"`await {name}.submit(...)`")
        return self._start_and_block(start)

    def _create_coroutine(self, name: str, start: Callable[[], ChildHandle]) -> Any:
        """Return a coroutine that requests a call and awaits its result. Track it, to detect a missing `await`."""
        coroutine: Any = self._start_and_await(start)
        # Only the `id` is kept, because a reference would keep Python from freeing a discarded coroutine.
        self._last_coroutine = id(coroutine), f"{name} at {find_source_line()}"
        coroutine.__qualname__ = name  # Python names it if it is never awaited.
        self.coroutines.add(coroutine)
        return coroutine

    def _start_and_block(self, start: Callable[[], ChildHandle]) -> Any:
        """Request a call and return its result. If the workflow is cancelled meanwhile, cancel the call too."""
        handle = start()
        try:
            self.block(handle._call)
        # An async body, which blocks here on a synchronous step, receives its cancellation as `CancelledError`.
        except (Cancelled, asyncio.CancelledError):
            handle.cancel()
            raise
        return handle.result()

    async def _start_and_await(self, start: Callable[[], ChildHandle]) -> Any:
        self.check_awaited()
        return await start()

    def on_callback_done(self) -> None:
        """Stop watching the latest coroutine. If it has outlived a callback of the loop, the code has kept it."""
        self._last_coroutine = None

    def on_unawaited(self, coroutine: Any, *, is_statement: bool) -> None:
        """Note a coroutine that Python has freed without an `await`, so that `check_awaited` raises an error.

        A missing `await` is assumed in two cases: the coroutine is that of the latest call, or `is_statement` says that
        a statement such as `asyncio.sleep(1)` has just discarded it. Any other coroutine is ignored. The code may have
        left it unused on purpose, as when a `break` leaves a loop over a list of coroutines, or the garbage collector
        may have found it at a time that no replay repeats.
        """
        if self._last_coroutine is not None and self._last_coroutine[0] == id(coroutine):
            self._unawaited_call = self._last_coroutine[1]
        elif is_statement:
            self._unawaited_call = f"{coroutine.__qualname__} at {find_source_line()}"

    def check_awaited(self) -> None:
        """Raise `TypeError` if the function has discarded a call without `await`, of which Python would only warn.

        Python frees a discarded coroutine at once, and `on_unawaited` then describes its call in `_unawaited_call`.
        """
        call = self._unawaited_call
        self._unawaited_call = ""
        # Stop watching the latest coroutine. If it still exists, the code has kept it on purpose to await it later.
        self._last_coroutine = None
        if call:
            advice = "an `async def` workflow, or `quorate.sleep` to sleep" if self.loop is None else "`await`"
            raise TypeError(f"the call of {call} was never awaited; use {advice}, or `.submit(...)` to start a task")

    # --- Other workflows ---

    def open_handle(self, task: str, handler: str = "") -> ExternalHandle:
        """Return a handle with which the body can look up or signal another workflow.

        `task` is its task ID, or its address as an `AddressText`. Unless `handler` is "", it must have that handler.
        """
        if type(task) not in (str, AddressText):
            raise TypeError(f"task: got {task!r:.80}, expected a task ID")
        check_selector(task)  # This rejects a plain string with `=`, which a peer would take for an address.
        target = str(task)  # The journal encodes only plain strings.
        return ExternalHandle(self, target, ExternalPayload(target, handler))

    def find(self, handler: str, keys: Mapping[str, Any]) -> ExternalHandle:
        self.require_sync("`f.find(...)`", "`await f.afind(...)`")
        return self.open_handle(self._start_find(handler, keys))

    async def find_async(self, handler: str, keys: Mapping[str, Any]) -> ExternalHandle:
        return self.open_handle(await self._start_find(handler, keys))

    def _start_find(self, handler: str, keys: Mapping[str, Any]) -> Any:
        payload = ExternalPayload(str(build_address(handler, **keys)), handler)
        return self._call_external("find", handler, CallArguments(dict(keys)), payload)

    def send_signal(self, recipient: ExternalPayload, signal: SignalDefinition | str, value: Any, key: str) -> Any:
        """Signal a workflow and return its ID. In an async body, return a coroutine that does so.

        `key` is the idempotency key that the application has passed, and must be empty.
        """
        if key:
            raise TypeError("key: a signal from the body of a workflow is sent exactly once; omit the idempotency key")
        if not isinstance(signal, str):
            name = signal.name
            converter = signal.converter
            data = self.values.encode_signal(signal, value, recipient.target)
        elif re.fullmatch(SIGNAL_NAME_PATTERN, signal):
            name = signal
            converter = None
            data = convert_named("value", encode_untyped, value, advice="pass a `quorate.Signal` of its type")
        else:
            raise ValueError(f"signal name {signal!r:.80}: expected {SIGNAL_NAME_DESCRIPTION}")
        self.check_active()
        arguments = self._identify_arguments({"to": recipient.target, "value": data}, converter)
        return self._call_external("send", name, arguments, recipient._replace(value=encode_json(data)))

    def signal_with_start(
        self, request: Mapping[str, Any], signal: SignalDefinition | str, value: Any
    ) -> ExternalHandle:
        """Signal the workflow that has the unique key of the submission `request`, and return a handle for it.

        If no unfinished workflow has that key, `request` starts one. The signal needs no idempotency key, because a
        body sends it exactly once.
        """
        self.require_sync("`f.signal_with_start(...)`", "`await f.asignal_with_start(...)`")
        recipient = self._describe_start(request)
        return self.open_handle(self.send_signal(recipient, signal, value, key=""))

    async def signal_with_start_async(
        self, request: Mapping[str, Any], signal: SignalDefinition | str, value: Any
    ) -> ExternalHandle:
        recipient = self._describe_start(request)
        return self.open_handle(await self.send_signal(recipient, signal, value, key=""))

    def _describe_start(self, request: Mapping[str, Any]) -> ExternalPayload:
        address = _find_address({"namespace": self.execution.context.namespace, **request})
        return ExternalPayload(address, start=ChildPayload(copy.deepcopy(request), isolate_variables()))

    def _call_external(self, kind: CallKind, name: str, arguments: CallArguments, payload: ExternalPayload) -> Any:
        """Look up another workflow (`kind` is "find") or signal it ("send"), as a call that the journal records.

        A synchronous body blocks and gets the result. An async body gets a coroutine, which requests the call when it
        is awaited. `name` is the name of the handler to look up, or of the signal to send.
        """
        self.check_active()
        self.check_awaited()
        line = find_source_line()
        handles_error = self._note_handled_error()

        def start() -> ChildHandle:
            call = self._request(kind, name, arguments, line)
            call.handles_error = handles_error
            call.payload = payload
            call.recipient = payload.target
            return ChildHandle(self, call, None)

        if self.loop is None:
            return self._start_and_block(start)
        method_name = "signal" if kind == "send" else "afind"  # The error for a missing `await` names this method.
        return self._create_coroutine(method_name, start)

    # --- Signals and races ---

    def _has_unread(self, signal: SignalDefinition) -> bool:
        """Return whether a signal has an unread value, without converting it. This may block to load the backlog.

        Every read of a signal and every wait for one passes through here, so this also notes two facts for the status
        that the worker reports to the cluster: whether the name belongs to an update, and whether it is undeclared.
        """
        self.check_active()
        if signal._is_update:
            self.replay.messages.mark_as_update_name(signal.name)
        # Peers check signals against the declared types. For an undeclared signal, they must accept any value.
        if signal not in self.handler.declared_signals:
            self.execution.report.undeclared_signals[signal.name] = None
        if self.execution.driver.journal.needs_backlog(signal.name):
            with self.outside_body():
                self.execution.load_backlog(signal.name)
        return self.replay.messages.peek(signal.name) is not None

    def _find_signal(self, signal: SignalDefinition) -> list[Any]:
        """Return a list with the next value of a signal, which stays unread, or an empty list if there is none.

        The result is a list because None is a valid value. Values that do not convert to the signal's type are skipped.
        This may block while the next value moves from the backlog to the journal.
        """
        if not self._has_unread(signal):
            return []
        with self.outside_body():
            return self.values.find_signal(signal, self.execution.load_backlog)

    def get_signal(self, signal: SignalDefinition, timeout: Duration | None) -> Any:
        """Block until a signal arrives, and read its value. Raise `TimeoutError` if the timeout ends first.

        Values that do not convert to the signal's type are skipped.
        """
        self.require_sync("`signal.get()`", "`await signal`, inside `asyncio.timeout` if needed")
        with self.timeout(timeout, f"the signal {signal.name} did not arrive") as wait:
            while not (found := self._find_signal(signal)):
                arrival = self.replay.messages.begin_wait(signal.name, find_source_line())
                with listening(arrival, lambda: None):  # A signal counts as awaited only while it has a callback.
                    wait(arrival)
        return self._read_signal(signal, found[0])

    async def await_signal(self, signal: SignalDefinition) -> Any:
        self.check_awaited()
        while not (found := self._find_signal(signal)):
            await self.until(self.replay.messages.begin_wait(signal.name, find_source_line()))
        return self._read_signal(signal, found[0])

    def _read_signal(self, signal: SignalDefinition, value: Any) -> Any:
        sagas = SAGAS.get()
        for saga in sagas:
            saga.block.messages.append((self.replay.calls.request_count, signal.name))
        if not sagas:
            LAST_MESSAGE.set(signal.name)
        return signal._receive(self, self.replay.messages.take(signal.name), value)

    def reply(self, position: int, converter: Converter, value: Any) -> None:
        """Reply to the update at a position of the journal."""
        self.check_active()
        recorded = self.replay.messages.find_recorded_reply(position)
        was_accepted = recorded is not None and recorded.rejection is None
        # In a replay, a validator must not reject a reply that the sender has already received. With `is_exact=False`,
        # it can still change the value. `trusts_records` accepts objects, such as models, that were validated when they
        # were created.
        with restoring(is_exact=False) if was_accepted else contextlib.nullcontext():
            data = converter.encode_result(value, trusts_records=True)
        with self.outside_body():
            stored, size = self.values.store_reply(position, data)
        # The size is checked after `outside_body`, where the function can catch the error.
        if size > REPLY_MAX_BYTES:
            raise ValueError(f"the reply to {converter.name} has {size:,} bytes; the limit is {REPLY_MAX_BYTES:,}")
        self.answer(Replied(position, stored))

    def answer(self, answer: Replied) -> None:
        """Record the reply to an update, or its rejection. The value must already be in its stored form."""
        self.check_active()
        # If the body answers while it handles an exception, a retry must know that the answer came after the exception.
        self._note_handled_error()
        try:
            self.replay.messages.reply(answer)
        except DivergenceError as error:
            self.diverge(error)

    def publish(self, name: str, value: bytes) -> None:
        """Publish a JSON value.

        A workflow may publish only a limited number of names. If it exceeds the limit only because of the names that it
        published before a deploy, the code is not at fault, so the workflow is held instead of getting an error.
        """
        try:
            self.replay.publications.set(name, value, self.replay.moment)
        except ObsoleteNamesError as error:
            self.diverge(DivergenceError(str(error)))

    def gather(self, handles: Sequence[ChildHandle], timeout: Duration | None) -> list[Any]:
        """Return the results of the handles in their order, or raise the first error in that order."""
        self.require_sync("`quorate.gather`", "`await asyncio.gather(*handles)`")
        results = []
        with self.timeout(timeout, "the tasks did not finish") as wait:
            for handle in handles:
                if not isinstance(handle, ChildHandle):
                    raise TypeError(f"quorate.gather: got {handle!r:.80}, expected a handle from `f.submit(...)`")
                wait(handle._call)
                results.append(handle.result())
        return results

    def as_completed(self, items: Iterable[Any], timeout: Duration | None) -> Iterator[Any]:
        """Yield each handle when it has ended and each signal when it has a value, in journal order.

        The `timeout` applies to the whole iteration.
        """
        self.require_sync("iterating over `quorate.as_completed`", "`async for`")
        items = list(dict.fromkeys(items))
        race = self._start_race(items)
        with self.timeout(timeout, "the tasks and signals did not complete") as wait:
            for _ in items:
                while (item := race.take()) is None:
                    with race.watch() as change:
                        wait(change)
                yield item

    async def as_completed_async(self, items: Iterable[Any], timeout: Duration | None) -> AsyncIterator[Any]:  # noqa: ASYNC109
        """Yield each distinct item when it has completed, as `as_completed` does in a synchronous body.

        An item can also be a future or a coroutine. A coroutine runs as a new branch, which is yielded in its place.
        """
        self.check_active()
        self.check_awaited()
        deadline = None if timeout is None else self.replay.timers.now_ms / 1000 + _to_seconds(timeout)
        items = [asyncio.create_task(item) if asyncio.iscoroutine(item) else item for item in dict.fromkeys(items)]
        race = self._start_race(items)
        for _ in items:
            while (item := race.take()) is None:
                with race.watch() as change:
                    # A timeout around the `yield` would cancel the caller's own code, so each wait has its own.
                    async with asyncio.timeout_at(deadline):
                        await self.until(change)
            yield item

    def _start_race(self, items: Iterable[Any]) -> Race:
        """Return a `Race` that reports the items of `quorate.as_completed` in the order in which they complete."""
        race = Race(self.replay, has_unread=self._has_unread, has_value=self._find_signal)
        for item in items:
            if isinstance(item, ChildHandle):
                race.add_call(item, item._call)
            elif isinstance(item, AsyncChildHandle):
                race.add_call(item, item._handle._call)
            elif asyncio.isfuture(item):
                race.add_future(item)
            # This module cannot import `Signal`. Only signals and handles (`HasOutput`) have a `_workflow` attribute.
            elif not isinstance(item, HasOutput) and hasattr(item, "_workflow"):
                race.add_signal(item)
            else:
                raise TypeError(
                    f"quorate.as_completed: got {item!r:.80}, expected a handle from `f.submit(...)`, a signal or, "
                    "in an async workflow, a coroutine or an asyncio task"
                )
        return race

    # --- Sagas ---

    def enter_saga(self) -> OpenSaga:
        """Open a saga, which collects the calls and branches that the current branch and its descendants start."""
        self.check_active()
        enclosing = SAGAS.get()
        outer_block = enclosing[-1].block if enclosing else None
        block = self.replay.sagas.enter(LAST_SAGA.get(), outer_block, self.replay.calls.request_count)
        block.started_by = LAST_MESSAGE.get()
        saga = OpenSaga([], block, {}, {}, find_source_line())
        SAGAS.set((*enclosing, saga))
        LAST_SAGA.set(f"in {block.key}")
        return saga

    def exit_saga(self, saga: OpenSaga, raised: BaseException | None) -> Iterator[Trigger]:
        """Leave a saga. After an exception, end what it has started, and undo its calls in reverse order.

        The caller must wait for each trigger that is yielded.
        """
        SAGAS.set(tuple([each for each in SAGAS.get() if each is not saga]))
        if raised is None and self.is_active:
            try:
                self._raise_if_due()
            except (Cancelled, asyncio.CancelledError) as cancellation:
                # The block was cancelled during a cleanup at its end, and must not count as completed.
                yield from self.exit_saga(saga, cancellation)
                raise
        LAST_SAGA.set(f"after {saga.block.key}")
        if not self.is_active:  # An unwinding is no failure, although it arrives as an exception.
            return
        # A saga whose first call fails has not shown yet whether its later calls have compensations.
        if not saga.compensations and any(map(_has_succeeded, saga.block.list_to_undo())):
            self.report_saga_without_compensations(saga)
        if raised is None or find_restart(raised):
            yield from self._undo_unwanted(saga)
            return
        # An error caused by an object of another event loop holds the workflow, and must start no compensation.
        self.check_error(raised)
        # The request count tells a retry which later calls were only a reaction to this exception.
        vars(raised).setdefault(_HANDLED_AT, self.replay.calls.request_count)
        yield from self._end_started_work(saga)
        self.replay.sagas.on_failed(saga.block, self.replay.calls.request_count)
        yield from self._undo(saga, saga.block.list_to_undo(), raised)

    def _undo_unwanted(self, saga: OpenSaga) -> Iterator[Trigger]:
        """Undo the calls of a successful saga that ran to their end although the code had cancelled them.

        Otherwise, a payment that has exceeded its timeout would stand beside the one that the code has made instead.
        """
        unwanted = [call for call in saga.block.list_to_undo() if call.is_unwanted and not call.is_read]
        if unwanted:
            yield from unwanted
            yield from self._undo(saga, unwanted, Cancelled())

    def _undo(self, saga: OpenSaga, calls: Sequence[Call], raised: BaseException) -> Iterator[Trigger]:
        """Run the compensations of calls that have ended, one after the other."""
        for call in calls:
            if not call.is_settled:  # Otherwise, a saga inside this one has already dealt with it.
                call.is_settled = True
                call.compensation = self._request_compensation(call, saga.compensations.get(call))
                if call.compensation is not None:
                    yield from self._compensate(saga, call.compensation, raised)
        # A cancellation that has arrived meanwhile is raised now, or it would interrupt the cleanup after the saga.
        self._check_cancellation()

    def report_saga_without_compensations(self, saga: OpenSaga) -> None:
        """Warn once for each such block in a process."""
        file, _, line = saga.line.rpartition(":")
        message = describe_saga_without_compensations(saga)
        try:
            warnings.warn_explicit(message, RuntimeWarning, file, int(line or 0), registry=_shown_warnings)
        except RuntimeWarning as warning:  # A filter has made it an error, which must not change the workflow's path.
            warnings.showwarning(warning, RuntimeWarning, file, int(line or 0))

    def _end_started_work(self, saga: OpenSaga) -> Iterator[Trigger]:
        """End the branches and calls of a failed saga, so that no compensation overtakes the call that it undoes.

        The caller waits for each yielded trigger: first for the end of the branches, and then for that of each call.
        """
        if self.loop is not None:
            # Stopping the branches would miss a call that no branch awaits, so the ending gets the calls too. It acts
            # once the loop is idle, and a generator, unlike a list, includes the calls that are requested until then.
            calls_to_cancel = (each for each in saga.started if isinstance(each, Call))
            yield self.loop.branches.end(scope=saga.started, calls=calls_to_cancel)
        # Cancel the calls that are still running. In an async body, these are the ones that `end` has left alone, such
        # as those of a cleanup. A synchronous body has no branches, so none of its calls has been cancelled yet.
        calls = [each for each in saga.started if isinstance(each, Call)]
        for call in calls:
            self.replay.calls.cancel(call)
            self.replay.calls.observe(call)  # If the code goes on after the saga, a retry must not repeat this call.
            call.is_read = True  # The saga has dealt with the call, so its failure is not reported as ignored.
        yield from calls

    def _request_compensation(self, undone: Call, pending: PendingCompensation | None) -> Call | None:
        """Request the compensation of a call that has ended, or return None if it gets none.

        `pending` is what the current code declares. It applies only if the journal has no decision about the call, so a
        deploy that adds, removes or replaces a compensation changes nothing that a saga has already done.
        """
        self.check_active()
        replay = self.replay
        dependencies = [replay.calls.by_id.get(each) for each in undone.dependencies]
        is_blocked = any(each and each.record.kind == "task" and not _has_succeeded(each) for each in dependencies)
        undone.has_not_run = is_blocked and not undone.record.round and not _has_succeeded(undone)
        if pending is not None and (is_blocked or pending.compensation.takes_result) and not _has_succeeded(undone):
            pending = None
        record = replay.recorded.take_compensation(undone.id)
        if record is None and replay.observations.find("uncompensated", undone.id):
            return None
        if pending is None:
            if record is not None:
                return replay.calls.add_compensation(record)
            replay.observations.record(Observed("uncompensated", undone.id))
            return None
        handler = pending.compensation.handler
        kind: CallKind = "step" if pending.compensation.is_step else "task"
        if record is not None and (
            record.call in replay.recorded.succeeded or (record.kind, record.name) != (kind, handler.name)
        ):
            return replay.calls.add_compensation(record)
        with self.outside_body():
            request = self._build_compensation(undone, pending)
            args = normalize_request(request)["args"]
            payload = self._build_payload(request, args, handler if kind == "step" else None, pending.variables)
            preview = CallArguments(args, handler.converter).preview
        if record is None:
            call = replay.calls.request_compensation(undone, kind, handler.name, preview)
        else:
            call = replay.calls.add_compensation(record)
        call.payload = payload
        return call

    def _build_compensation(self, undone: Call, pending: PendingCompensation) -> dict[str, Any]:
        """Return the request of a compensation, with the results that it needs from the journal."""
        compensation = pending.compensation

        def load_result(call: Call) -> Any:
            stored = None if call.outcome is None else call.outcome.result
            return None if stored is None else self.execution.values.load(stored, compensation.handler.converter.parse)

        def resolve(handle: Reference) -> Any:
            # A step cannot receive a handle, and the history may no longer have the task of a long saga.
            call = self.replay.calls.by_id.get(handle["$result"])
            return load_result(call) if call is not None and call.record.kind == "task" else handle

        request = {**pending.request, "args": replace_handles(pending.request["args"], resolve)}
        return compensation.build_request(request, load_result(undone) if compensation.takes_result else None)

    def _register_compensation(self, saga: OpenSaga, call: Call) -> None:
        """Add one round of a compensation to its saga, the enclosing sagas and the running branch."""
        # Without a payload, the journal must already have the outcome.
        if call.payload is None and not self.replay.recorded.has_final_outcome(call):
            problem = f"the compensation {describe_call(call.record)} has yet to finish"
            self.diverge(DivergenceError(f"{problem}, but the code no longer declares it"))
        for each in (*SAGAS.get(), saga):  # `SAGAS` has only the enclosing sagas now.
            each.block.calls.append(call)
        if self.branch is not None:
            call.origin = self.branch.origin
            self.branch.add(call)

    def _compensate(self, saga: OpenSaga, call: Call, raised: BaseException) -> Iterator[Trigger]:
        """Wait for one compensation. If it fails, wait for an operator, who has it repeated or skipped.

        The caller waits for each trigger that is yielded. `raised` is the exception that has ended the saga. A problem
        in `report.interventions` makes the driver hold the workflow, and the operator's release fires `replay.release`.
        """
        self._register_compensation(saga, call)
        # A compensation that the journal does not have yet notes the exception in `cause`. If changed code has made the
        # saga fail in a replay, the call is a divergence, and `cause` explains it.
        if not self.replay.recorded.has_current_round(call):
            described = pass_on_error(raised)
            call.cause = f"{described.type}: {described.message}" if described.message else described.type
        yield call
        interventions = self.execution.report.interventions
        while call.outcome is not None and call.outcome.result is None:  # The call has failed or was cancelled.
            error = call.outcome.error
            cause = "was cancelled" if error is None else f"failed with {error.type}: {error.text}"
            problem = f"the compensation {describe_call(call.record)} {cause}"
            # Parallel sagas can have several failed compensations, and one release wakes all of them. The operator sees
            # only the first, so a request to skip applies only to that one, and the others are repeated.
            is_shown = not interventions
            interventions.append(problem)
            release = self.replay.release
            yield release
            interventions.remove(problem)
            if is_shown and self.replay.is_skip(release):
                return
            call = self.replay.calls.repeat(call)
            self._register_compensation(saga, call)
            yield call


def describe_saga_without_compensations(saga: OpenSaga) -> str:
    return (
        f"no call in the saga at {saga.line} has a compensation, so a failure undoes nothing; "
        "declare one with `@f.compensation`, or remove the block"
    )


def _has_succeeded(call: Call) -> bool:
    return call.outcome is not None and call.outcome.result is not None


def describe_runtime_error(exception: Exception) -> Suspend:
    """Return the outcome that stalls a workflow after an error in Quorate's own code.

    Another peer or release may still continue the workflow, so the cluster treats the error like a divergence.
    """
    error = to_task_error(exception)
    return stall("diverged", f"the workflow runtime cannot continue the journal: {error.type}: {error.message}")


def _find_address(request: Mapping[str, Any]) -> str:
    """Return the address of a request's task by its unique key, or else its idempotency key, or "" without a key."""
    namespace = request.get("namespace") or ""
    if request.get("unique_key"):
        return str(Address(namespace, request["unique_key"], request["handler"]))
    return str(Address(namespace, request["key"])) if request.get("key") else ""


def _to_seconds(duration: Duration) -> float:
    seconds: object = to_seconds(duration)
    if not isinstance(seconds, int | float) or math.isnan(seconds):
        raise TypeError(f"got {duration!r:.80}, expected seconds or a timedelta")
    return seconds


def find_restart(error: BaseException) -> RestartRequested | None:
    """Return the request for a restart, if an exception is only that. A `TaskGroup` wraps it in a group."""
    first, *others = flatten_group(error)
    return first if isinstance(first, RestartRequested) and not others else None


def _walk_errors(error: BaseException, seen: set[int]) -> Iterator[BaseException]:
    """Yield an exception, the members of a group, and their causes or contexts, recursively.

    The walk stops at the error of a call. If `fallback()` fails in the `except` block for `primary()`, Python chains
    the two errors, but only the fallback has failed the workflow. `seen` has the IDs of the visited exceptions.
    """
    seen.add(id(error))
    yield error
    if _find_causes(error, expired=None):  # This is the error of a call.
        return
    members = error.exceptions if isinstance(error, BaseExceptionGroup) else ()
    for cause in (*members, error.__cause__ or error.__context__):
        if cause is not None and id(cause) not in seen:
            yield from _walk_errors(cause, seen)


def _find_causes(error: BaseException, expired: TaskId | None) -> list[TaskId]:
    """Return a list with the ID of the call that caused `error`, or an empty list if the body itself raised `error`.

    The error of a failed or cancelled call names that call. Any other `TimeoutError` is attributed to `expired`, the
    timer that has fired last, if there is one.
    """
    # A cancellation has the call's ID in its own `task` attribute. A failure has it in an attached `ErrorOrigin`.
    origin = error if isinstance(error, TaskCancelledError) else find_origin(error)
    if origin is not None:
        return [TaskId(origin.task)]
    return [expired] if isinstance(error, TimeoutError) and expired is not None else []
