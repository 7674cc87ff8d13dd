"""Run one attempt on the calling thread: decode and check the arguments, call the handler and encode the result.

Invariant: `invoke_handler` never raises. A failure in any step becomes the attempt's outcome, with a distinct error
type.
"""

import asyncio
from collections.abc import Mapping
from typing import Any

from quorate.node.handlers.context import Context, reset_current, set_current
from quorate.node.workers.arguments import encode_result, prepare_arguments
from quorate.node.workers.errors import exception_class_names, sanitize, to_task_error
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.outcomes import Fail, RetryAfter, Snooze
from quorate.scheduling.model.task import Attempt, AttemptOutcome, Failed, Returned, Snoozed, Succeeded, TaskError

OWN_FILES = frozenset({__file__, asyncio.runners.__file__, asyncio.base_events.__file__})

SNOOZE_REASON_MAX = 200
"""Maximum number of characters recorded from the reason that a handler gives when it postpones its task."""


def invoke_handler(handler: Handler, attempt: Attempt, context: Context, result_max_bytes: int) -> AttemptOutcome:
    """Run a handler and return the attempt's outcome.

    If the handler raises after it was asked to stop, for example at shutdown, the attempt does not count as failed.
    """
    context.definition = handler
    token = set_current(context)
    try:
        arguments = prepare_arguments(attempt, handler)
        if isinstance(arguments, TaskError):
            return Failed(arguments, context.elapsed_ms)
        context.args = arguments
        value = _call(handler, context)
        result = encode_result(value, handler, result_max_bytes)
    # Also catch SystemExit and similar exceptions, because the worker must survive.
    except BaseException as exception:  # noqa: BLE001
        if context.stop_reason:
            return Returned(context.stop_reason)
        return _outcome_from_exception(exception, context.elapsed_ms)
    finally:
        reset_current(token)
    if isinstance(result, TaskError):
        return Failed(result, context.elapsed_ms)
    return Succeeded(result, context.staged, context.elapsed_ms, context.effects)


def _outcome_from_exception(exception: BaseException, elapsed_ms: int) -> AttemptOutcome:
    """Map `Snooze`, `Fail` and `RetryAfter` to their outcomes. Other exceptions follow the retry policy."""
    if isinstance(exception, Snooze):
        return Snoozed(round(exception.seconds * 1000), sanitize(str(exception.reason), SNOOZE_REASON_MAX))
    error, class_names = to_task_error(exception, OWN_FILES), exception_class_names(exception)
    if isinstance(exception, Fail):
        return Failed(error, elapsed_ms, class_names, "fail")
    if isinstance(exception, RetryAfter):
        return Failed(error, elapsed_ms, class_names, "retry", round(exception.seconds * 1000))
    return Failed(error, elapsed_ms, class_names)


def _call(handler: Handler, context: Context) -> Any:
    args = context.args
    call = handler.function
    if handler.is_async:
        return _call_async(handler, context)
    return call(**args) if isinstance(args, Mapping) else call(*args)


def _call_async(handler: Handler, context: Context) -> Any:
    """Run an async handler on a new event loop in this thread. A stop request cancels its asyncio task."""

    async def main() -> Any:
        loop, main_task = asyncio.get_running_loop(), asyncio.current_task()

        def stop() -> None:
            if main_task is not None and context.stop_reason:
                loop.call_soon_threadsafe(main_task.cancel)

        context.notifier.set_listener(stop)
        try:
            if context.stop_reason:
                stop()
            args = context.args
            return await (handler.function(**args) if isinstance(args, Mapping) else handler.function(*args))
        finally:
            context.notifier.clear_listener()

    with asyncio.Runner(loop_factory=context.loop_factory) as runner:
        return runner.run(main())
