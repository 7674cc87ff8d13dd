"""Run one attempt: convert the arguments, call the handler inside its middleware and encode the result.

Invariants:
- These functions never raise. A failure in any step becomes the attempt's outcome, with a distinct error type.
- Middleware sees every failure, but can change only one that the handler or another middleware has raised.
- Every failure is logged, with its exception if there is one. Arguments and local variables are never logged.
"""

import asyncio
import contextlib
import contextvars
import decimal
import inspect
import logging
import os
import sys
import traceback
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import FrozenInstanceError, dataclass
from typing import Any, NoReturn

from quorate.errors import find_origin
from quorate.node.handlers.context import Context, reset_current, set_current
from quorate.node.handlers.effects import InvalidEffectError
from quorate.node.handlers.values import NoRoomError, ValueLostError
from quorate.node.invocation.arguments import encode_result, prepare_arguments
from quorate.node.invocation.errors import flatten_group, sanitize, skip_own_frames, to_task_error
from quorate.node.invocation.event_loops import switch_loop
from quorate.node.invocation.interruption import await_interruptibly, call_interruptibly, timeout_error
from quorate.node.invocation.libraries.scopes import enter_async_scopes, enter_scopes
from quorate.node.invocation.output import finish_printed_lines
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.outcomes import Fail, Interrupted, RetryAfter, Snooze
from quorate.scheduling.model.task import (
    NO_ROOM,
    AttemptOutcome,
    Failed,
    RetryOverride,
    Returned,
    Snoozed,
    Succeeded,
    TaskError,
)

SNOOZE_REASON_MAX = 200
"""Maximum number of characters recorded from the reason that a handler gives when it postpones its task."""
FAILURE_MESSAGE = "Attempt %d of %s failed: %s"
_STOP_ERRORS = (Exception, Interrupted, asyncio.CancelledError)
"""What a handler may raise when it is asked to stop."""

CoroutineRunner = Callable[[Coroutine[Any, Any, Any]], Any]
"""Runs a coroutine on an event loop and returns its result to the calling thread."""

log = logging.getLogger("quorate.worker")


class _WorkerError(Exception):
    """The base class of the exceptions that stand for a failure which the worker has detected itself."""


@dataclass(slots=True)
class _Call:
    """The steps of an attempt before and after its handler."""

    handler: Handler
    context: Context
    value: Any = None
    """The handler's return value, once it has been encoded as `result`."""
    result: bytes | None = None
    failure: Failed | None = None
    """A failure of the arguments or the result. Middleware that suppresses errors must not turn it into a success."""

    def prepare(self) -> AttemptOutcome | None:
        """Load and convert the arguments. Return None if the attempt goes on to its middleware.

        If the task must be held or go back to the queue instead, return that outcome. A failure, for example because of
        invalid arguments, is not returned but stored in `failure`. `raise_if_failed` later raises it inside the
        middleware, which must see every failure.
        """
        try:
            problem = prepare_arguments(self.handler, self.context)
        except (ValueLostError, OSError) as error:  # A large argument could not be loaded.
            outcome: AttemptOutcome | None = _outcome_from_exception(error, self.context)
        else:  # `problem` is a `TaskError`, a `Suspend` that holds the task, or None.
            outcome = _fail(problem, self.context) if isinstance(problem, TaskError) else problem
        if isinstance(outcome, Failed):
            self.failure = outcome
            return None
        return outcome

    def raise_if_failed(self) -> None:
        if self.failure is not None:
            raise _create_exception(self.failure.error)

    def raise_if_timed_out(self) -> None:
        """Show middleware the error that the peer records after a timeout, however the handler has ended."""
        if self.context.cancelled.reason == "timeout":
            raise TimeoutError(timeout_error(self.context.assignment, "").message)

    def accept(self, value: Any) -> None:
        """Encode the handler's return value, or raise the error with which the attempt fails nevertheless.

        That happens if the attempt has timed out, if one of its staged effects has exceeded a limit, even though the
        handler has caught that error, or if the value cannot be stored. In the last case, the task is not retried.
        """
        self.raise_if_timed_out()
        self._check_limits()
        result = encode_result(value, self.handler, self.context)
        if isinstance(result, TaskError):
            # The handler has done all of its work, which a retry would repeat only to fail in the same way.
            self.failure = _fail(result, self.context, "fail")
            raise _create_exception(result)
        self.value = value
        self.result = result

    def _check_limits(self) -> None:
        if self.context.exceeded_limit is not None:
            raise self.context.exceeded_limit

    def conclude(self) -> AttemptOutcome:
        """Return the outcome of an attempt whose middleware has ended without an exception."""
        context = self.context
        context.staging_pid = None  # No more effects can be staged.
        if self.failure is not None:
            return self.failure
        if self.result is None:
            self.accept(None)  # A middleware has suppressed the handler's exception.
        self._check_limits()  # A middleware can stage effects too.
        assert self.result is not None
        return Succeeded(self.result, context.staged, context.elapsed_ms, context.effects)

    def conclude_after(self, exception: BaseException) -> AttemptOutcome:
        """Return the outcome of an attempt whose handler or middleware has raised `exception`.

        If the arguments or the result have already failed the attempt, that `failure` remains the outcome, because
        middleware must not change it.
        """
        if self.failure is None:
            return _outcome_from_exception(exception, self.context)
        self.context.staging_pid = None  # No more effects can be staged.
        if not isinstance(exception, _WorkerError):  # A `_WorkerError` stands for `failure`, which has been logged.
            with contextlib.suppress(Exception):  # An application's log handler can raise anything.
                log.error("A middleware raised an exception in a failed attempt", exc_info=exception)
        return self.failure


class _MiddlewareGenerator:
    """Sends the result to the generator of a middleware, which `contextlib` would resume with None."""

    def __init__(self, generator: Any, call: _Call) -> None:
        self._generator = generator
        self._call = call

    def __next__(self) -> Any:
        return self._generator.send(self._call.value)

    def __anext__(self) -> Any:
        return self._generator.asend(self._call.value)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._generator, name)


_as_context_manager: Any = contextlib.contextmanager(_MiddlewareGenerator)
_as_async_context_manager: Any = contextlib.asynccontextmanager(_MiddlewareGenerator)


def invoke_handler(handler: Handler, context: Context, run: CoroutineRunner | None = None) -> AttemptOutcome:
    """Run a handler and block until its outcome is known.

    If the handler raises after it was asked to stop, for example at shutdown, the attempt does not count as failed.
    Async code runs through `run`, or by default on a new event loop in this thread.
    """
    if handler.is_async:
        outcome: AttemptOutcome = _run(invoke_async_handler(handler, context), context, run)
        return outcome
    token = set_current(context)
    pid = os.getpid()
    call = _Call(handler, context)
    try:
        if (postponed := call.prepare()) is not None:
            return postponed  # The task is held or goes back to the queue, so neither middleware nor handler runs.
        with contextlib.ExitStack() as stack:
            enter_scopes(stack, context)
            for middleware in context.hooks.attempt_middleware:
                if not middleware.is_async:  # Async middleware applies only to async handlers.
                    stack.enter_context(_as_context_manager(middleware.function(context), call))
            call.raise_if_failed()  # If `prepare` could not load or convert the arguments, middleware sees that now.
            try:
                value = call_interruptibly(context, handler.function, *handler.bind(context.args))
                # A decorator without `functools.wraps` hides that the function is async until it is called.
                if value is not None and inspect.isawaitable(value):
                    value = _run(await_until_stopped(value, context), context, run)
            except _STOP_ERRORS:
                call.raise_if_timed_out()  # After a timeout, `TimeoutError` replaces whatever the handler has raised.
                raise
            call.accept(value)
        return call.conclude()
    # Also catch SystemExit and similar exceptions, because the worker must survive.
    except BaseException as exception:  # noqa: BLE001
        if os.getpid() != pid:  # The handler has called `os.fork()`, and this is the child process.
            _exit_forked_child(exception)
        return call.conclude_after(exception)
    finally:
        finish_printed_lines(context)
        context._release_effects()
        reset_current(token)


async def invoke_async_handler(handler: Handler, context: Context) -> AttemptOutcome:
    """Run an `async def` handler in the current asyncio task, which a request to stop cancels.

    User code may cancel that task too, for example when another handler cancels `asyncio.all_tasks()`. The attempt is
    then requeued, if possible, to run with fewer neighbours.
    """
    token = set_current(context)
    call = _Call(handler, context)
    try:
        if (postponed := call.prepare()) is not None:
            return postponed  # The arguments are not usable now, so the task is held or goes back to the queue.
        await await_until_stopped(_call_async(call), context)
        return call.conclude()
    except GeneratorExit:
        raise  # The coroutine is being closed, so nothing awaits an outcome.
    # Also catch cancellation and SystemExit, because they are outcomes of the attempt.
    except BaseException as exception:  # noqa: BLE001
        if _is_foreign_cancellation(exception, context):
            can_requeue = bool(context.fence)  # An offline attempt has no fencing token.
            # `group_size` limits the attempts in the worker. If it is 1, the attempt has cancelled itself.
            if can_requeue and context.assignment.group_size != 1:
                return Returned("another handler cancelled the attempt's asyncio task", group_size=1)
        return call.conclude_after(exception)
    finally:
        finish_printed_lines(context)
        context._release_effects()
        reset_current(token)


def copy_variables(source: contextvars.Context | None = None) -> contextvars.Context:
    """Copy the context variables of `source`, or by default those of the caller, so that an attempt has its own."""
    variables = contextvars.copy_context() if source is None else source.copy()
    # Programs modify the `decimal` context in place, as in `getcontext().prec = 6`, so copies must not share it.
    variables.run(decimal.setcontext, variables.run(decimal.getcontext).copy())
    return variables


async def capture_variables(awaitable: Awaitable[object]) -> contextvars.Context:
    """Await an object and return the variables that it leaves, which would otherwise end with the asyncio task."""
    await awaitable
    return contextvars.copy_context()


def _is_foreign_cancellation(exception: BaseException, context: Context) -> bool:
    """Return whether the application, rather than Quorate, has cancelled the attempt's asyncio task.

    That happens, for example, when a handler cancels everything in `asyncio.all_tasks()`.
    """
    if not isinstance(exception, asyncio.CancelledError) or context.find_stop_reason():
        return False
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0


def _exit_forked_child(exception: BaseException) -> NoReturn:
    """End a child of `os.fork()` whose exception has left the handler, as the interpreter would end a script.

    `sys.exit()` and `sys.exit(3)` exit silently with 0 and 3. `sys.exit("text")` prints the text, any other exception
    prints its traceback, and both exit with 1.
    """
    status = 1
    try:
        if not isinstance(exception, SystemExit):
            traceback.print_exception(exception)
        elif isinstance(exception.code, int | None):
            status = exception.code or 0
        else:
            sys.stderr.write(f"{exception.code}\n")
    finally:
        os._exit(status)


async def _call_async(call: _Call) -> None:
    """Await an async handler inside its middleware, and store its result in `call`."""
    handler = call.handler
    context = call.context
    stack: contextlib.AsyncExitStack[bool] = contextlib.AsyncExitStack()
    async with stack:
        await enter_async_scopes(stack, context)
        for middleware in context.hooks.attempt_middleware:
            if middleware.is_async:
                await stack.enter_async_context(_as_async_context_manager(middleware.function(context), call))
            else:
                stack.enter_context(_as_context_manager(middleware.function(context), call))
        call.raise_if_failed()  # If `prepare` could not load or convert the arguments, the middleware sees that now.
        try:
            if inspect.iscoroutinefunction(handler.function):
                value = await call_interruptibly(context, handler.function, *handler.bind(context.args))
            else:  # The handler is an `async def` function under a synchronous decorator.
                value = await _call_wrapper(handler, context)
                if inspect.isawaitable(value):  # The decorator may return a plain value instead of the coroutine.
                    value = await value
        except _STOP_ERRORS:
            call.raise_if_timed_out()  # After a timeout, `TimeoutError` replaces whatever the handler has raised.
            raise
        call.accept(value)


async def _call_wrapper(handler: Handler, context: Context) -> Any:
    """Call a handler that is a synchronous decorator around an `async def` function, and return what it returns.

    That is normally the coroutine, which the caller then awaits. The decorator runs in a thread, because it may block
    before it returns, and would then hold up the shared event loop.
    """
    variables = contextvars.copy_context()
    args, kwargs = handler.bind(context.args)

    def call() -> Any:
        with switch_loop(None):  # A simulated cluster has no threads, and calls this function on its loop.
            return variables.run(call_interruptibly, context, handler.function, args, kwargs)

    value = await asyncio.to_thread(call)
    for variable, setting in variables.items():  # The coroutine sees what its wrapper has set.
        variable.set(setting)
    return value


def _run(coroutine: Coroutine[Any, Any, Any], context: Context, run: CoroutineRunner | None) -> Any:
    if run is not None:
        return run(coroutine)
    with asyncio.Runner(loop_factory=context.loop_factory) as runner:
        return runner.run(coroutine)


async def await_until_stopped(awaitable: Awaitable[Any], context: Context) -> Any:
    """Await an object, and cancel the current task once if the attempt is asked to stop."""
    loop = asyncio.get_running_loop()
    task = asyncio.current_task()

    def cancel() -> None:
        """Cancel the asyncio task, unless `awaitable` has ended (`task` is None) or the handler was interrupted."""
        with context.notifier.lock:
            # A second exception would disturb the handler's cleanup.
            if task is not None and not context.notifier.is_interrupted:
                context.notifier.is_interrupted = True
                task.cancel()

    def cancel_if_stopped() -> None:
        if context.find_stop_reason():
            loop.call_soon_threadsafe(cancel)

    try:
        with context.notifier.listening(cancel_if_stopped):
            cancel_if_stopped()
            return await await_interruptibly(context, awaitable)
    finally:
        task = None  # A `cancel` that is still scheduled must not hit the code that follows in this task.


def _fail(error: TaskError, context: Context, retry_override: RetryOverride = "") -> Failed:
    log_failure(context, error)
    return Failed(error, context.elapsed_ms, retry_override)


def _outcome_from_exception(exception: BaseException, context: Context) -> AttemptOutcome:
    """Return the outcome of an attempt that has ended with an exception, and log it if it is a failure.

    An attempt that was asked to stop, or that must stop because its lease has expired, is returned without using a
    retry. `Snooze`, `Fail` and `RetryAfter` are *instructions*, with which a handler chooses its outcome. Any other
    exception follows the retry policy, unless a staged effect has exceeded a limit that a retry would exceed again.

    For a failure, this function also removes the worker's own frames from the exception's traceback.
    """
    context.give_up_if_lost()
    if context.find_stop_reason():  # The request to stop may have caused the exception, so it is no failure.
        return Returned(context.find_stop_reason())
    if isinstance(exception, NoRoomError):
        return NO_ROOM  # This peer's disk is too full for a large value, but another peer can run the task.
    if isinstance(exception, FrozenInstanceError) and "__traceback__" in str(exception):
        # `contextlib` assigns to an exception that passes through a middleware, which fails for a frozen dataclass.
        exception = exception.__context__ or exception
    instruction = _find_instruction(exception)
    if isinstance(instruction, Snooze):
        return Snoozed(round(instruction.seconds * 1000), sanitize(str(instruction.reason), SNOOZE_REASON_MAX))
    # Skip this module's frames. Then skip the next frame if it belongs to the module of `call_interruptibly`, unless
    # it is the last frame. The rest is the application's code.
    trace = skip_own_frames(exception.__traceback__, __file__)
    if trace is not None and trace.tb_frame.f_globals is call_interruptibly.__globals__:
        trace = trace.tb_next or trace
    # An assignment would raise if the exception is a frozen dataclass.
    BaseException.with_traceback(exception, trace)
    error = to_task_error(exception if instruction is None else instruction, exception)
    if isinstance(instruction, RetryAfter):
        # A requested retry must not alert anyone, unless no retry is left or it would hide another error.
        has_other_error = not all(isinstance(leaf, RetryAfter | Snooze) for leaf in flatten_group(exception))
        log_failure(context, error, exception, is_expected=context.assignment.has_retry_left and not has_other_error)
        return Failed(error, context.elapsed_ms, "retry", round(instruction.seconds * 1000))
    log_failure(context, error, exception)
    is_final = isinstance(instruction, Fail) or _is_over_limit(context)
    return Failed(error, context.elapsed_ms, "fail" if is_final else "")


def _is_over_limit(context: Context) -> bool:
    """Return whether the attempt has exceeded a limit that a retry would exceed again."""
    return isinstance(context.exceeded_limit, InvalidEffectError)


def _find_instruction(exception: BaseException) -> Fail | RetryAfter | Snooze | None:
    """Return the `Fail`, `RetryAfter` or `Snooze` that decides the outcome, or None for an ordinary failure.

    In an exception group, they take precedence in this order, and the longest delay wins. `Snooze` counts only if the
    group has nothing else, because it must not hide a failure.
    """
    leaves = flatten_group(exception)
    # The error of another task has that task's exception class, but is no instruction for this one.
    own = [leaf for leaf in leaves if find_origin(leaf) is None]
    if failures := [leaf for leaf in own if isinstance(leaf, Fail)]:
        return failures[0]
    if retries := [leaf for leaf in own if isinstance(leaf, RetryAfter)]:
        return max(retries, key=lambda retry: retry.seconds)
    snoozes = [leaf for leaf in own if isinstance(leaf, Snooze)]
    return max(snoozes, key=lambda snooze: snooze.seconds) if len(snoozes) == len(leaves) else None


def _create_exception(error: TaskError) -> Exception:
    """Return an exception whose class has the name of the error's type, such as `BadArguments`."""
    exception: Exception = type(error.type, (_WorkerError,), {"__module__": "builtins"})(error.message)
    return exception


def log_failure(
    context: Context, error: TaskError, exception: BaseException | None = None, *, is_expected: bool = False
) -> None:
    """Log a failed attempt and report it to Sentry, if imported. A missing `exception` is created from `error`.

    An expected failure is only logged, as a warning.
    """
    if context.is_dry_run:
        return  # The attempt only checks new code, and no real task has failed.
    if exception is None:
        exception = _create_exception(error)
    # Since version 3, Sentry's SDK ignores log records by default, so report the exception directly. Earlier versions
    # drop the log record as a duplicate, which is why the event with the tags comes first.
    if not is_expected and (sentry := sys.modules.get("sentry_sdk")) is not None:
        with contextlib.suppress(Exception):
            sentry.capture_exception(exception, tags={"quorate.task": context.task, "quorate.handler": context.handler})
    # An application's log filter or handler can raise anything, and must not change the attempt's outcome.
    with contextlib.suppress(Exception):
        level = logging.WARNING if is_expected else logging.ERROR
        log.log(level, FAILURE_MESSAGE, context.attempt, context.handler, error.type, exc_info=exception)
