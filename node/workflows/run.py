"""Run the function of a workflow: replay its journal, continue it, and turn its end into an outcome.

These functions are generators, which yield wherever the function can wait without a thread.
"""

import asyncio
import contextvars
import functools
import inspect
import traceback
from collections.abc import Generator
from typing import Any

from msgspec.structs import replace

from quorate.consensus.protocol import levels
from quorate.conversion.plain import decode_exact
from quorate.errors import TaskCancelledError
from quorate.node.handlers.context import Context, set_current
from quorate.node.handlers.values import NoRoomError
from quorate.node.invocation.arguments import encode_result, prepare_arguments, stall
from quorate.node.invocation.calls import log_failure
from quorate.node.invocation.errors import flatten_group, pass_on_error, skip_own_frames, to_task_error
from quorate.node.invocation.interruption import call_interruptibly
from quorate.node.workflows.actions import Wait
from quorate.node.workflows.body import Body, describe_runtime_error, find_restart
from quorate.node.workflows.execution import Execution, Host, Main
from quorate.node.workflows.loop import install_guards
from quorate.node.workflows.unwinding import Unwind, release_frames
from quorate.node.workflows.variables import adopt_locals
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.journal import TEXT_MAX, AcceptCancel, Restart, Suspend
from quorate.scheduling.model.outcomes import Cancelled
from quorate.scheduling.model.task import NO_ROOM, AttemptOutcome, Failed, Returned, Succeeded, TaskError
from quorate.scheduling.workflows.calls import Trigger, describe_call

_CANCELLATIONS = (Cancelled, asyncio.CancelledError, TaskCancelledError)


def create_execution(handler: Handler, context: Context, host: Host, variables: contextvars.Context) -> Execution:
    """Prepare a workflow's function for its first attempt in this worker. Middleware wraps each step, not the body."""
    execution = Execution(context, host, variables, run_function)
    context.workflow = Body(handler, execution)
    return execution


def run_function(execution: Execution) -> Main:
    """Run the function until it ends or is unwound, and return the outcome of its last attempt in this worker."""
    context = execution.context
    body = context.workflow
    assert isinstance(body, Body)
    # Only an ordinary attempt with a fencing token can write a journal. In the phase "failure", the attempt runs a
    # task's `on_failure` handler. An attempt that runs without a quorum has a `fence` of 0.
    if context.phase == "failure" or not context.fence:
        problem = f"the workflow {body.handler.name} cannot run as a failure handler or without a quorum"
        return Failed(TaskError("BadArguments", problem), retry_override="fail")
    install_guards()
    set_current(context)
    try:
        outcome = yield from _run(body, context)
    except Unwind:
        assert execution.outcome is not None
        outcome = execution.outcome
    except GeneratorExit:  # Python is closing this generator, which must not yield again in `stop_steps`.
        raise
    # The worker must survive, also if the attempt is interrupted.
    except BaseException as exception:  # noqa: BLE001
        outcome = _describe_crash(context, exception)
    body.has_ended = True
    yield from execution.stop_steps()
    return outcome


def _describe_crash(context: Context, exception: BaseException) -> AttemptOutcome:
    """Return the outcome for an exception in Quorate's own code. `_conclude` handles the function's exceptions."""
    # If the attempt was cancelled or has lost its lease, the exception is probably only a consequence of that.
    # `give_up_if_lost` turns an expired lease into a stop reason without waiting for the lease's grace period.
    context.give_up_if_lost()
    if reason := context.find_stop_reason():
        return Returned(reason)
    if isinstance(exception, NoRoomError):
        return NO_ROOM  # This peer's disk is full, so the attempt is returned for another peer to run.
    error = to_task_error(exception)
    log_failure(context, error, exception)
    if isinstance(exception, Exception):
        return describe_runtime_error(exception)
    # An exception such as `SystemExit` is no bug in Quorate, so the workflow fails as it would after `Fail`.
    return Failed(error, context.elapsed_ms, retry_override="fail")


def _run(body: Body, context: Context) -> Main:
    """Load the journal, convert the arguments, call the function and return the outcome of the attempt.

    `replay.runtime` is the version of the rules by which the journal was written. The function is not called if this
    release does not know that version.
    """
    yield from body.execution.await_driver()  # This loads the journal.
    if not 1 <= body.replay.runtime <= levels.NEWEST:
        versions = f"version {body.replay.runtime}, but this release of Quorate knows those up to {levels.NEWEST}"
        return stall("diverged", f"the journal has the runtime {versions}; use the release that wrote it")
    body.replay.start()
    problem = _read_arguments(body, context)
    if isinstance(problem, TaskError):  # The arguments are invalid.
        _skip_rest(body, f"rejected its arguments: {problem.message}")
        return (yield from _fail(body, context, problem))
    if problem is not None:  # This is a `Suspend`, which holds the workflow.
        return problem
    value, exception = yield from _call(body, context)
    return (yield from _conclude(body, context, value, exception))


def _read_arguments(body: Body, context: Context) -> Suspend | TaskError | None:
    """Convert the workflow's arguments, store them in `context.args`, and return None.

    If that is impossible, return a `Suspend` that holds the workflow, or a `TaskError` that fails it. Invalid arguments
    fail only a workflow whose code has never run.
    """
    handler = body.handler
    read = functools.partial(body.values.read_argument, handler.converter)
    problem = prepare_arguments(handler, context, read, body.execution.values)
    if problem is None:
        with body.outside_body():  # If a recorded default no longer converts, this holds the workflow.
            context.args = body.values.add_defaults(handler.converter, context.args)
        return None
    if isinstance(problem, Suspend):  # For example, a large argument is unavailable.
        return problem
    # If the function has already run with these arguments, a deploy has made them invalid. The workflow is then held
    # instead of failing, because it can continue once the deploy is rolled back.
    if body.replay.observations.has_progress:
        return stall("diverged", f"the code no longer accepts the workflow's arguments: {problem.message}")
    return problem


def _call(body: Body, context: Context) -> Generator[Wait, None, tuple[Any, BaseException | None]]:
    """Run the function to its end. Return its value or its exception, which may be an `Unwind`."""
    adopt_locals()  # This makes asgiref's values, such as Django's time zone, visible on this thread.
    body.is_in_body = True
    try:
        value = call_interruptibly(context, body.handler.function, *body.handler.bind(context.args))
        if inspect.iscoroutine(value):
            body.create_loop()
            return (yield from _run_loop(body, context, value)), None
        body.check_awaited()
    except BaseException as exception:  # noqa: BLE001 - it becomes the outcome
        # Clearing the frames closes their open generators now. The garbage collector would run the `finally` blocks
        # of these generators outside the workflow, where a step is an ordinary function and takes effect.
        traceback.clear_frames(exception.__traceback__)
        # `outcome` is set once the function has started to unwind. Cleanup code may then have replaced the original
        # `Unwind` with another exception, so the interrupted frames are reachable only through the exception chain.
        if body.execution.outcome is not None:
            release_frames(exception)
        return None, exception
    finally:
        body.is_in_body = False
        body.has_ended = True
    return value, None


def _run_loop(body: Body, context: Context, coroutine: Any) -> Generator[Wait, None, Any]:
    """Run an async function, and then end the branches and generators that it has left. Return its value."""
    execution = body.execution
    loop = body.loop
    assert loop is not None

    def cancel() -> None:
        """Cancel the main branch, unless it has ended or a blocking call has already raised the cancellation in it."""
        if not body.has_seen_cancellation:
            body.has_seen_cancellation = loop.branches.cancel_function(main)

    def deliver_event() -> Generator[Wait, None, None]:
        """Deliver the next event. During each wait, the loop gives up its thread, and may continue on another."""
        while (wait := body.advance()) is not None:
            loop.leave_thread()
            body.is_in_body = False
            yield wait
            body.is_in_body = True
            loop.enter_thread()

    def run_until(trigger: Trigger) -> Generator[Wait, None, None]:
        """Run the loop until `trigger` fires. Deliver an event of the journal only when no callback is ready."""
        while not trigger.has_fired:
            execution.check_active()
            # `advance` lets an ending cancel its branches or complete, which may fire `trigger`.
            if loop.branches.advance(is_idle=not loop.ready):
                continue
            if not loop.ready:
                yield from deliver_event()
            elif not (handle := loop.ready.popleft()).cancelled():
                # The loop may have changed threads. The asgiref library, which Django uses, shows its context variables
                # only to the thread that has set them, so `adopt_locals` makes them visible on this one.
                handle._context.run(adopt_locals)  # type: ignore[attr-defined]  # `get_context` needs Python 3.12.
                call_interruptibly(context, handle._run, (), {})
                body.on_callback_done()

    loop.enter_thread()
    try:
        main = body.main = loop.create_task(coroutine)
        body.replay.cancellation.on_fire(lambda: loop.call_soon(cancel))
        yield from run_until(main.ended)
        # The children of a function that has returned run on. After a failure or a cancellation, they are cancelled.
        spares_children = _has_returned(main) and not body.has_seen_cancellation
        calls = () if spares_children else body.replay.calls.by_id.values()
        yield from run_until(loop.branches.end(loop.branches.unfinished, calls, spares_children=spares_children))
        if loop.close_generators():  # Their cleanup runs in new branches, which must end too.
            yield from run_until(loop.branches.end(loop.branches.unfinished, ()))
        value = main.result()
        body.check_awaited()
        return value
    finally:
        is_unwinding = execution.outcome is not None  # The attempt is ending before the function has.
        # `loop.close` runs the `finally` blocks of the remaining branches. If such a block makes a call, for example to
        # a step, `has_ended` selects the error: `CancelledError` after the function's end, or `Unwind` in an unwinding.
        body.has_ended = not is_unwinding
        coroutines = list(body.coroutines) if is_unwinding else []
        loop.close(lambda handle: call_interruptibly(context, handle._run, (), {}))
        loop.leave_thread()
        body.main = None
        for unused in coroutines:  # Python would warn that the calls of an unwound function were never awaited.
            unused.close()


def _has_returned(main: asyncio.Task[Any]) -> bool:
    """Return whether the function has returned or restarted."""
    if main.cancelled():
        return False
    error = main.exception()
    return error is None or find_restart(error) is not None


def _skip_rest(body: Body, how: str) -> None:
    """Skip the entries that an ended function has not seen. If one is a call that it has not made, hold the workflow.

    `how` says how the function has ended. It completes the sentence "but the code ...", as in "returned".
    """
    body.execution.check_active()
    with body.outside_body():  # This turns a `DivergenceError` into a hold.
        body.check_reads()  # Changed code that has drawn other random values, for example, is a divergence too.
        body.replay.finish(how)


def _conclude(body: Body, context: Context, value: Any, exception: BaseException | None) -> Main:
    """Turn the value or the exception with which the function has ended into an outcome.

    Raise `Unwind` instead if the attempt already has an outcome or must stop, even if the function has caught an
    earlier `Unwind` (`check_active`). Also raise it to hold the workflow, if the function has failed on an object of
    another event loop (`check_error`), or has diverged, as by ending before a call in its journal (`_skip_rest`).
    """
    body.execution.check_active()
    if exception is not None:
        body.check_error(exception)
        # The reported traceback begins in the application's code. `with_traceback` is taken from `BaseException`,
        # because the exception's class may override it.
        trace = skip_own_frames(exception.__traceback__, __file__, call_interruptibly.__code__.co_filename)
        BaseException.with_traceback(exception, trace)
    # `error` is the exception as a `TaskError`. The uncaught error of a child keeps its original type and message.
    error = None if exception is None else pass_on_error(exception)
    _skip_rest(body, "returned" if error is None else f"raised {error.type}: {error.message}")
    leaves = [] if exception is None else flatten_group(exception)
    is_cancellation = bool(leaves) and all(isinstance(leaf, _CANCELLATIONS) for leaf in leaves)
    # The function may end with the cancellation of one of its calls just before it would have seen its own.
    has_preempted = is_cancellation and body.replay.has_cancellation_from(position=0)
    # The workflow ends as cancelled, even if its cleanup has returned or failed.
    if body.has_seen_cancellation or body.is_cancellation_due or has_preempted:
        if error is not None and not is_cancellation:
            log_failure(context, error, exception)  # The cleanup has raised an error other than the cancellation.
        return (yield from _accept_cancellation(body))
    restart = None if exception is None else find_restart(exception)
    if error is not None and restart is None:
        return (yield from _fail(body, context, error, exception))
    if body.replay.recorded.kept.expected:
        with body.outside_body():  # This holds a retried workflow that has omitted a kept call.
            body.replay.recorded.kept.check_complete()
    if restart is not None:
        return (yield from _restart(body, context, restart.arguments))
    return (yield from _succeed(body, context, value))


def _restart(body: Body, context: Context, arguments: bytes) -> Main:
    """Return the outcome that restarts the workflow with the JSON `arguments`, or else a failure.

    The workflow fails if the stored form of the arguments, which may refer to blobs, exceeds the size limit. It also
    fails if a child was rejected. That is checked last, because `end_function` still submits the queued children.
    """
    limit_bytes = context.settings.limits.args_bytes
    args, size_bytes = context.open_values().dump(decode_exact(arguments), limit_bytes, is_arguments=True)
    if size_bytes > limit_bytes:
        problem = f"the arguments of the restart have {size_bytes:,} bytes; the limit is {limit_bytes:,}"
        return (yield from _fail(body, context, TaskError("BadArguments", problem)))
    yield from body.execution.end_function()
    if rejected_child_error := _describe_missing_child(body):
        return (yield from _fail(body, context, rejected_child_error))
    return Restart(body.execution.driver.status, args)


def _succeed(body: Body, context: Context, value: Any) -> Main:
    """Return the outcome of a workflow whose function has returned `value`, which is normally a success.

    The workflow fails instead if `value` cannot be encoded or the cluster has rejected a child. It is cancelled instead
    if a cancellation has kept a child from being submitted.
    """
    execution = body.execution
    result = encode_result(value, body.handler, context)
    if isinstance(result, TaskError):
        return (yield from _fail(body, context, result))
    yield from execution.end_function(has_result=True)
    if execution.driver.has_dropped_children:  # A cancellation arrived while children still waited for capacity.
        return (yield from _accept_cancellation(body))
    if missing := _describe_missing_child(body):
        return (yield from _fail(body, context, missing))
    return Succeeded(result, ran_ms=context.elapsed_ms, final_write=execution.driver.final_write)


def _accept_cancellation(body: Body) -> Main:
    yield from body.execution.end_function([body.describe_failure(None)])
    return AcceptCancel()


def _describe_missing_child(body: Body) -> TaskError | None:
    """Return the error that fails a workflow because the cluster has rejected one of its children, or None.

    The workflow would otherwise succeed or restart without a part of its work. The driver has already decided which
    rejection counts, and has stored the journal event that reports it in `missing_child`.
    """
    ended = body.execution.driver.missing_child
    if ended is None or ended.error is None:
        return None
    call = describe_call(body.replay.calls.by_id[ended.call].record)
    return TaskError("StagedRefused", f"{call} was not created: {ended.error.text}", ended.error.code)


def _fail(body: Body, context: Context, error: TaskError, exception: BaseException | None = None) -> Main:
    """Record the `Raised` entry that tells a manual retry what to do with each call, and return the failure."""
    raised = replace(body.describe_failure(exception), error_type=error.type[:TEXT_MAX])
    yield from body.execution.end_function([raised])
    log_failure(context, error, exception)
    # Circuit breakers and rollouts should count only unexpected exceptions, and not a deliberate `Fail` or invalid
    # arguments. The override "fail" exempts a failure from their counts. The workflow is not retried in either case.
    is_unexpected_exception = exception is not None and "Fail" not in error.kinds
    return Failed(error, context.elapsed_ms, retry_override="" if is_unexpected_exception else "fail")
