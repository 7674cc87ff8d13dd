"""The life of a workflow's function in memory, which carries out the actions of a driver for each of its attempts.

Between two attempts, a cached execution is *parked*. Its host either resumes it with the next attempt or evicts it.

Invariants:
- Each attempt is reported to the host exactly once, and only when none of its steps is running.
- A parked or unwinding execution sends and starts nothing.
- Once the function has started to unwind, the outcome is fixed, whatever the function returns or raises.
"""

import contextlib
import contextvars
import functools
import logging
import sys
import threading
from collections import deque
from collections.abc import Callable, Generator, Sequence
from typing import NoReturn, Protocol

from msgspec.structs import replace

from quorate.consensus.protocol.handler_rpc import RpcRequest, RpcResponse
from quorate.conversion.blobs import value_size
from quorate.node.handlers.context import Context
from quorate.node.handlers.effects import EffectBuffer
from quorate.node.invocation.calls import log_failure
from quorate.node.invocation.errors import to_task_error
from quorate.node.invocation.output import finish_printed_lines
from quorate.node.workflows.actions import (
    Answered,
    CancelSteps,
    EndAttempt,
    Event,
    Proceed,
    Send,
    StageChildren,
    StageExternal,
    StartSteps,
    StepEnded,
    StepRejected,
    StepTimedOut,
    Wait,
)
from quorate.node.workflows.children import stage_children
from quorate.node.workflows.closures import VariableWatch
from quorate.node.workflows.driver import BodyReport, Driver
from quorate.node.workflows.external import stage_external
from quorate.node.workflows.step_runs import StepRun
from quorate.node.workflows.unwinding import Unwinder
from quorate.node.workflows.variables import isolate_variables
from quorate.scheduling.model.journal import JournalPage, Record, Suspend
from quorate.scheduling.model.task import AttemptOutcome, Returned, Succeeded
from quorate.scheduling.workflows.calls import Call
from quorate.scheduling.workflows.replay import Replay

BASE_BYTES = 40 * 1024
ENTRY_BYTES = 1_280
"""The memory of an execution and of each entry, without values. An async one was measured at 32 KiB and 1,150 bytes."""

Main = Generator[Wait, None, AttemptOutcome]
"""Runs the function to its end. It yields whenever it can wait without a thread."""

log = logging.getLogger("quorate.worker")


class Host(Protocol):
    """What a worker, real or simulated, does for an execution. Only `block` may block."""

    @property
    def may_cache(self) -> bool: ...

    def send(self, request: RpcRequest, reply: Callable[[RpcResponse], None]) -> None: ...

    def start_step(self, step: StepRun) -> None:
        """Run a step, call its `time_out` when it is due, and interrupt it like a task if it does not stop."""

    def block(self, timeout_s: float | None) -> None:
        """Wait on the calling thread for `notify` or the timeout. A call of `notify` since the previous wait counts."""

    def notify(self) -> None:
        """End `block`, or arrange a call of `Execution.run`. Any thread may call this method."""

    def finish(self, outcome: AttemptOutcome) -> None:
        """Report the outcome of the current attempt. If it is a `Suspend` with `is_cached`, the execution is parked."""


class Execution:
    """A workflow's function in the memory of one worker.

    `variables` are the context variables of the worker. `main` creates the generator that runs the function.
    """

    def __init__(
        self, context: Context, host: Host, variables: contextvars.Context, main: Callable[["Execution"], Main]
    ) -> None:
        self.context = context
        self.host = host
        self.replay = Replay(context.task)
        self.report = BodyReport()
        self.values = context.open_values()
        # The values that the function loads count towards the estimate of this execution's memory.
        self.values.is_measured = True
        self.driver = Driver(self.replay, context, self.report)
        self.outcome: AttemptOutcome | None = None
        """Set when the function starts to unwind."""
        self.attempt_outcome: AttemptOutcome | None = None
        """The outcome of the latest attempt that has ended."""
        self.replayed = self.driver.journal.page.seen
        """How many entries earlier attempts had processed when this execution started. It has to replay them."""
        self.replay_ms: int | None = None
        """How long the replay of those entries took. It is None until that is over, and if `replayed` is 0."""
        self.thread: int | None = None
        """The thread that is in `run`."""
        self._inbox: deque[Event] = deque()
        self._main = main(self)
        self._worker_variables = variables
        self._variables: contextvars.Context | None = None
        """The context variables of the body, which it keeps across attempts."""
        self._close_middleware: Callable[[], None] | None = None
        """Exits the middleware around the current attempt. It is None between attempts."""
        self._is_parked = False
        self._is_evicted = False
        self._has_body_run = False
        """Whether the body has run since the last call of `work`, and so may have changed its own variables."""
        self._steps: dict[Call, StepRun] = {}
        """The steps that the host has been given, until their `StepEnded` event has been handled."""
        self._variable_watch = VariableWatch()
        """Detects a step that assigns a variable of the body, which is forbidden because a replay skips the step."""
        self._buffer: EffectBuffer | None = None
        """Builds the tasks of the children. It is created on first use in each attempt."""
        self._unwinder = Unwinder()

    # --- The interface for the host ---

    def run(self) -> Wait | None:
        """Run until the execution can wait without a thread, and return that wait.

        The first call opens the attempt. When the function ends, report the outcome to the host and return None.
        """
        if self._variables is None:
            self._variables = isolate_variables(self._open_attempt())
        self.thread = threading.get_ident()
        try:
            return self._variables.run(next, self._main)
        except StopIteration as end:
            # An evicted execution has no attempt to report.
            if self._close_middleware is not None:
                self._close_attempt(end.value)
            return None
        finally:
            self.thread = None

    def post(self, event: Event) -> None:
        """Pass an event to the current attempt. Any thread may call this method."""
        self._inbox.append(event)
        self.host.notify()

    def send_outcome(self) -> bool:
        """Write the outcome of a step from the step's thread, which saves waking the function's thread.

        The caller must ensure that the function's thread is waiting, because this method uses the driver.

        Returns:
            False if nothing was sent, so that the function must be woken after all.
        """
        # Only the function's thread checks the watched variables, and an unwinding function sends nothing.
        if self._variable_watch.is_active or self.outcome is not None:
            return False
        self._handle_events()
        action = self.driver.complete_work()
        if isinstance(action, Send):
            self._perform(action)
        return isinstance(action, Send)

    def resume(self) -> None:
        """Continue a parked execution with a new driver, and discard the events left from the previous attempt.

        The caller must already have switched `self.context` to the next attempt.
        """
        self.driver = Driver(self.replay, self.context, self.report)
        self.values.attach(self.context.blob_files, self.context.link.call)
        self._inbox.clear()
        self._is_parked = False
        self.host.notify()

    def evict(self) -> None:
        """Unwind a parked execution. A simulated crash also ends any other in this way."""
        self._is_evicted = True
        self.host.notify()

    def list_steps(self) -> list[StepRun]:
        """List the steps that the host has been given and has not reported. Any thread may call this method."""
        return list(self._steps.values())

    @property
    def has_only_stuck_steps(self) -> bool:
        """Whether every running step is stuck, so that killing the worker would lose nothing. Any thread may ask."""
        steps = self.list_steps()
        # An unhandled event or an unanswered write may have a step's outcome or timeout, which a kill would lose.
        is_at_rest = not self._inbox and self.driver.journal.request is None
        return is_at_rest and bool(steps) and all(step.is_stuck for step in steps)

    @property
    def size_bytes(self) -> int:
        """An estimate of the memory of the execution, without its thread."""
        return BASE_BYTES + ENTRY_BYTES * len(self.replay.entries) + self.values_bytes

    @property
    def values_bytes(self) -> int:
        """An estimate of the memory of the stored values, and of those that the function has read or returned."""
        stored_bytes = self.driver.journal.page.size_bytes + len(self.context.assignment.args)
        result = self.attempt_outcome.result if isinstance(self.attempt_outcome, Succeeded) else b""
        return stored_bytes + self.values.loaded_bytes + value_size(result)

    # --- The interface for the function ---

    def work(self) -> Wait | None:
        """Carry out the driver's actions. Return None when the function can proceed, or else how long to wait.

        If the attempt ends and the function can be cached, park the execution and return a wait without a limit. Raise
        `Unwind` if the attempt ends in any other way, or if the execution is evicted.
        """
        # The body may assign its own variables, and no running step must be blamed for that.
        if self._has_body_run:
            self._variable_watch.accept_changes()
        while not (self._is_parked or self._is_evicted):
            if self._close_middleware is None:  # The execution has just been resumed for a new attempt.
                self._open_attempt()
            if self.replay_ms is None and 0 < self.replayed <= self.replay.cursor:
                self.replay_ms = self.context.elapsed_ms  # The replay has caught up with the earlier attempts.
            self._handle_events()
            action = self.driver.next_action()
            self._has_body_run = isinstance(action, Proceed)  # The body then runs before the next call of `work`.
            if isinstance(action, Proceed):
                return None
            if isinstance(action, Wait):
                return action
            self._perform(action)
        if self._is_evicted:
            self.unwind(Returned("the workflow was evicted from the cache"))
        return Wait()

    def load_backlog(self, name: str) -> None:
        """Block until the next signal of a name is in the journal, if the workflow's backlog has one.

        A replay finds the signal in its journal and does not wait here, so the wait must be invisible to the function.
        No entry is therefore delivered meanwhile, and an async function blocks instead of running its other branches.
        """
        if not self.driver.journal.needs_backlog(name):
            return
        self.driver.wanted_signal = name
        while (wait := self.work()) is not None:
            self.host.block(wait.timeout_s)
        self.driver.wanted_signal = ""

    def await_driver(self) -> Generator[Wait, None, None]:
        """Call `work` and yield its waits, until the function can proceed."""
        while (wait := self.work()) is not None:
            yield wait

    def end_function(self, records: Sequence[Record] = (), *, has_result: bool = False) -> Generator[Wait, None, None]:
        """Write what the function has left behind when it ended, followed by `records`."""
        self.driver.on_function_ended(records, has_result=has_result)
        yield from self.stop_steps()
        yield from self.await_driver()

    def stop_steps(self) -> Generator[Wait, None, None]:
        """Clean up after the function has ended: cancel the steps that are still running, and wait for them."""
        self._unwinder.close()  # This restores the thread's trace function, if an unwinding has replaced it.
        self._variable_watch = VariableWatch()  # It no longer matters if a step changes a variable of the body.
        self._cancel_steps(list(self._steps))
        while self._steps and not self._is_evicted:
            if not self._inbox:
                yield Wait()
            self._handle_events()

    def unwind(self, outcome: AttemptOutcome) -> NoReturn:
        """End the attempt with an outcome, by raising an exception in the function. The first outcome stands."""
        self.outcome = self.outcome or outcome
        if isinstance(sys.exception(), GeneratorExit):
            raise GeneratorExit  # A generator is being closed, and Python would report any other exception as an error.
        raise self._unwinder.create()

    def check_active(self) -> None:
        """Unwind the function if the attempt has an outcome or must stop."""
        if self.outcome is not None:
            self.unwind(self.outcome)
        if reason := self.context.find_stop_reason():
            self.unwind(Returned(reason))

    # --- Events and actions ---

    def _handle_events(self) -> None:
        """Pass the posted events to the driver, and stop tracking the steps that have ended.

        A step that has assigned a variable of the body is failed first, so that the driver ignores the step's outcome.
        """
        # The variables are checked after the events are taken, so that the check covers every step that has ended.
        events = [self._inbox.popleft() for _ in range(len(self._inbox))]
        if (change := self._variable_watch.take_change()) is not None:
            self._reject_step(*change)
        for event in events:
            if isinstance(event, StepEnded):
                del self._steps[event.call]
                self._variable_watch.discard(event.call)
            elif isinstance(event, StepTimedOut) and (step := self._steps.get(event.call)) and step.timeout:
                log_failure(step.context, step.timeout.error)
            elif isinstance(event, Answered) and not isinstance(event.response, JournalPage):
                # A request to the peer has failed. The cause may be the task defaults that `_buffer` has cached for
                # building child tasks, so the next children get a new buffer.
                self._buffer = None
            self.driver.handle(event)

    def _reject_step(self, call: Call, variable: str) -> None:
        """Fail a step that has assigned a variable of the body."""
        problem = RuntimeError(
            f"step {call.record.name} cannot change the variable `{variable}` of its workflow, because a replay does "
            "not run the step again; return the new value from the step, and assign it in the body"
        )
        error = to_task_error(problem)
        log_failure(self._steps[call].context, error, problem)
        self.driver.handle(StepRejected(call, error))

    def _perform(self, action: Send | StageChildren | StageExternal | StartSteps | CancelSteps | EndAttempt) -> None:
        """Carry out an action. `EndAttempt` parks the execution if it can be cached, and otherwise raises `Unwind`."""
        match action:
            case Send(request):
                self.host.send(request, lambda response: self.post(Answered(response)))
            case StageChildren(calls):
                self._buffer = self._buffer or self.context.create_buffer()
                self.driver.handle(stage_children(calls, self._buffer))
            case StageExternal(call):
                self.driver.handle(stage_external(call, self.context))
            case StartSteps(calls):
                for call in calls:
                    # A step must not assign the body's variables, because a replay skips the step.
                    self._variable_watch.add(call, call.payload.closure)
                    step = self._steps[call] = StepRun(call, self.context, self.post)
                    step.follow(self.context)  # The attempt may have been told to stop before this step existed.
                    self.host.start_step(step)
            case CancelSteps(calls):
                self._cancel_steps(calls)
            case EndAttempt(Suspend() as outcome, may_cache=True) if self.host.may_cache:
                self._is_parked = True
                self._close_attempt(replace(outcome, is_cached=True))
            case EndAttempt(outcome):
                self.unwind(outcome)

    def _cancel_steps(self, calls: Sequence[Call]) -> None:
        for step in filter(None, map(self._steps.get, calls)):
            step.cancel()

    def _forward_stop_to_steps(self) -> None:
        for step in self.list_steps():
            step.follow(self.context)

    # --- Attempts ---

    def _open_attempt(self) -> contextvars.Context:
        """Enter the attempt's middleware, and return the context variables as the middleware has set them.

        The middleware does not share its variables with the body, because a cached function outlives the attempt.
        Instead, the body keeps a copy of the variables that this method returns for the execution's first attempt.

        Also register a listener that tells the steps when the attempt is cancelled or loses its lease.
        """
        variables = self._worker_variables.copy()
        stack = contextlib.ExitStack()
        for middleware in self.context.hooks.attempt_middleware:
            if middleware.wraps_workflows:
                variables.run(stack.enter_context, middleware(self.context))
        self._close_middleware = functools.partial(variables.run, stack.close)
        self.context.notifier.add_listener(self._forward_stop_to_steps)
        return variables

    def _close_attempt(self, outcome: AttemptOutcome) -> None:
        """Release the attempt's buffers, leave the middleware, and report the outcome to the host.

        If the workflow is held or stalled, also log an error, except in a dry run, which only checks new code.
        """
        assert self._close_middleware is not None
        self.attempt_outcome = outcome
        self._buffer = None
        finish_printed_lines(self.context)
        self.values.release()
        self._close_middleware()
        self._close_middleware = None
        if isinstance(outcome, Suspend) and outcome.hold and not self.context.is_dry_run:
            # `outcome.hold` is only the kind of hold. The full reason may quote arguments, which are never logged.
            advice = f"run `quorate task why {self.context.task}`"
            log.error("Workflow %s cannot continue (%s); %s", self.context.handler, outcome.hold, advice)
        self.host.finish(outcome)
