"""Run one attempt of a workflow: replay its journal, continue it, and turn its end into an outcome.

Invariant: once the attempt has started to unwind, its outcome is fixed, whatever the function returns or raises.
"""

import asyncio
import contextlib
import functools
import inspect
import logging
import sys
import traceback
from typing import Any

from quorate.conversion.converter import split_arguments
from quorate.conversion.plain import decode_exact
from quorate.node.handlers.context import Context, reset_current, set_current
from quorate.node.handlers.values import NoRoomError
from quorate.node.workers.arguments import encode_result, prepare_arguments, stall
from quorate.node.workers.errors import flatten_group, pass_on_error, skip_own_frames, to_task_error
from quorate.node.workers.interruption import call_interruptibly
from quorate.node.workers.invocation import CoroutineRunner, log_failure
from quorate.node.workers.output import finish_printed_lines
from quorate.node.workers.workflows.body import Body, find_causes, find_restart
from quorate.node.workers.workflows.driver import Driver, Unwind
from quorate.node.workers.workflows.loop import install_guards
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.journal import AcceptCancel, Restart, Suspend
from quorate.scheduling.model.outcomes import Cancelled
from quorate.scheduling.model.task import NO_ROOM, AttemptOutcome, Failed, Returned, Succeeded, TaskError
from quorate.scheduling.workflows.replay import Replay, Trigger

log = logging.getLogger("quorate.worker")


def invoke_workflow(handler: Handler, context: Context, run: CoroutineRunner | None = None) -> AttemptOutcome:
    """Like `invoke_handler`. Middleware wraps each step. Only that with `wraps_workflows` wraps the body too."""
    if context.phase == "failure" or not context.fence:
        problem = f"the workflow {handler.name} cannot run as a failure handler or without a quorum"
        return Failed(TaskError("BadArguments", problem), retry_override="fail")
    replay = Replay(context.task)
    body = context.workflow = Body(handler, replay, Driver(replay, context, run))
    with contextlib.ExitStack() as stack:
        for middleware in context.hooks.attempt_middleware:
            if middleware.wraps_workflows:
                stack.enter_context(middleware(context))
        outcome = body.driver.outcome = run_attempt(body, context)
    if isinstance(outcome, Suspend) and outcome.hold:  # Its reason may quote arguments, which are never logged.
        advice = f"run `quorate task why {context.task}`"
        log.error("Workflow %s cannot continue (%s); %s", handler.name, outcome.hold, advice)
    return outcome


def run_attempt(body: Body, context: Context) -> AttemptOutcome:
    install_guards()
    driver, context.workflow = body.driver, body
    token = set_current(context)
    try:
        with contextlib.closing(driver):
            driver.open()
            body.replayed = driver.page.seen
            body.replay.start()
            if (outcome := _read_arguments(body, context)) is not None:
                return outcome
            return _conclude(body, context, *_call(body, context))
    except Unwind:
        assert driver.outcome is not None
        return driver.outcome
    # The worker must survive, also if the attempt is interrupted or its simulated peer dies.
    except BaseException as exception:  # noqa: BLE001
        if reason := context.find_stop_reason():
            return Returned(reason)
        if isinstance(exception, NoRoomError):
            return NO_ROOM
        log_failure(context, error := to_task_error(exception), exception)
        return Failed(error, context.elapsed_ms, "fail")
    finally:
        body.has_ended = True
        finish_printed_lines(context)
        reset_current(token)


def _read_arguments(body: Body, context: Context) -> AttemptOutcome | None:
    """Set the context's arguments, or return the outcome of the attempt."""
    handler = body.handler
    problem = prepare_arguments(handler, context, functools.partial(body.values.read_argument, handler.converter))
    if problem is None:
        with body.outside_body():
            context.args = body.values.add_defaults(handler.converter, context.args)
        return None
    if isinstance(problem, Suspend):
        return problem
    if body.replay.observations.has_progress:
        return stall("diverged", f"the code no longer accepts the workflow's arguments: {problem.message}")
    _skip_rest(body, f"rejected its arguments: {problem.message}")
    return _fail(body, context, problem)


def _call(body: Body, context: Context) -> tuple[Any, BaseException | None]:
    """Run the function to its end. Return its value or its exception."""
    body.is_in_body = True
    try:
        value = call_interruptibly(context, body.handler.function, *split_arguments(context.args))
        if inspect.iscoroutine(value):
            body.create_loop()
            return _run_loop(body, context, value), None
        body.check_awaited()
    except BaseException as exception:  # noqa: BLE001 - it becomes the outcome
        traceback.clear_frames(exception.__traceback__)  # Open generators must not clean up outside the workflow.
        return None, exception
    finally:
        body.is_in_body, body.has_ended = False, True
    return value, None


def _run_loop(body: Body, context: Context, coroutine: Any) -> Any:
    loop = body.loop
    assert loop is not None

    def cancel() -> None:
        body.has_seen_cancellation = body.has_seen_cancellation or main.cancel()

    def run_until(trigger: Trigger) -> None:
        while not trigger.has_fired:
            body.driver.check_active()
            if loop.branches.advance(is_idle=not loop.ready):
                continue
            if not loop.ready:
                body.advance()
            elif not (handle := loop.ready.popleft()).cancelled():
                call_interruptibly(context, handle._run, (), {})
                body.on_callback_done()

    hooks = sys.get_asyncgen_hooks()
    sys.set_asyncgen_hooks(loop.track_generator, loop.finalize_generator)
    asyncio._set_running_loop(loop)
    try:
        main = body.main = loop.create_task(coroutine)
        body.replay.cancellation.on_fire(lambda: loop.call_soon(cancel))
        run_until(main.ended)
        spares_children = _has_returned(main) and not body.has_seen_cancellation
        calls = () if spares_children else body.replay.calls.values()
        run_until(loop.branches.end(loop.branches.unfinished, calls, spares_children=spares_children))
        if loop.close_generators():
            run_until(loop.branches.end(loop.branches.unfinished, ()))
        value = main.result()
        body.check_awaited()
        return value
    finally:
        body.has_ended = body.driver.outcome is None
        loop.close()
        asyncio._set_running_loop(None)
        sys.set_asyncgen_hooks(*hooks)
        body.main = None
        for unused in list(body.coroutines) if body.driver.outcome is not None else ():
            unused.close()


def _has_returned(main: asyncio.Task[Any]) -> bool:
    """Return whether the function has returned or restarted."""
    if main.cancelled():
        return False
    error = main.exception()
    return error is None or find_restart(error) is not None


def _skip_rest(body: Body, how: str) -> None:
    body.driver.check_active()
    with body.outside_body():
        body.check_reads()
        body.replay.finish(how)


def _conclude(body: Body, context: Context, value: Any, exception: BaseException | None) -> AttemptOutcome:
    driver = body.driver
    driver.check_active()
    if exception is not None:
        trace = skip_own_frames(exception.__traceback__, __file__, call_interruptibly.__code__.co_filename)
        BaseException.with_traceback(exception, trace)
    error = None if exception is None else pass_on_error(exception)
    _skip_rest(body, "returned" if error is None else f"raised {error.type}: {error.message}")
    leaves = [] if exception is None else flatten_group(exception)
    if body.has_seen_cancellation:
        if error is not None and not all(isinstance(leaf, Cancelled | asyncio.CancelledError) for leaf in leaves):
            log_failure(context, error, exception)
        driver.finish([body.replay.describe_failure(())])
        return AcceptCancel()
    if exception is not None and (restart := find_restart(exception)):
        limit = context.settings.limits.args_bytes
        args, size = context.open_values().dump(decode_exact(restart.arguments), limit, is_arguments=True)
        if size > limit:
            problem = f"the arguments of the restart have {size:,} bytes; the limit is {limit:,}"
            return _fail(body, context, TaskError("BadArguments", problem))
        driver.finish()
        return Restart(driver.status, args)
    if error is not None:
        return _fail(body, context, error, exception)
    if isinstance(result := encode_result(value, body.handler, context), TaskError):
        return _fail(body, context, result)
    driver.finish()
    return Succeeded(result, ran_ms=context.elapsed_ms)


def _fail(body: Body, context: Context, error: TaskError, exception: BaseException | None = None) -> Failed:
    causes = set() if exception is None else set(find_causes(exception, body.replay.last_expired))
    body.driver.finish([body.replay.describe_failure(causes)])
    log_failure(context, error, exception)
    # The cluster never retries a workflow that has raised. Breakers and rollouts count all errors except `Fail`.
    return Failed(error, context.elapsed_ms, "fail" if exception is None or "Fail" in error.kinds else "")
