"""One attempt, from its JSON arguments to its ending, on the thread that calls.

Law: it reads top to bottom and never raises: decode, check, call, encode; what goes wrong at a step is the attempt's
failure, by a name of its own.
"""

import asyncio
from collections.abc import Mapping
from typing import Any

import msgspec

from quorate.node.handlers import context as handlers_context
from quorate.node.handlers.context import Context
from quorate.node.workers import arguments
from quorate.node.workers.errors import exception_class_names, sanitize, to_task_error
from quorate.scheduling.model.handler import BadArguments, Handler
from quorate.scheduling.model.outcomes import Fail, RetryAfter, Snooze
from quorate.scheduling.model.task import Attempt, AttemptOutcome, Failed, Returned, Snoozed, Succeeded, TaskError
from quorate.scheduling.policy.graph import MissingResult, NestingTooDeepError

OWN_FILES = frozenset({__file__, asyncio.runners.__file__, asyncio.base_events.__file__})

SNOOZE_REASON_MAX = 200
"""Characters of why a handler snoozed: as much as the timeline shows."""
ENCODER = msgspec.json.Encoder()


def invoke_handler(handler: Handler, attempt: Attempt, context: Context, result_max_bytes: int) -> AttemptOutcome:
    """Runs the handler. An exception of an attempt that was told to stop is that stop, not a failure."""
    context.definition = handler
    token = handlers_context.set_current(context)
    try:
        unfit = _prepare_arguments(handler, attempt, context)
        if unfit is not None:
            return Failed(unfit, context.elapsed_ms)
        returned = _call(handler, context)
        result = _encode_result(returned, handler, result_max_bytes)
    # Everything is caught, SystemExit and the like too: a worker outlives its handlers.
    except BaseException as raised:  # noqa: BLE001
        if context.stop_reason:
            return Returned(context.stop_reason)
        return _outcome_from_exception(raised, context.elapsed_ms)
    finally:
        handlers_context.reset_current(token)
    if isinstance(result, TaskError):
        return Failed(result, context.elapsed_ms)
    return Succeeded(result, context.staged, context.elapsed_ms, context.effects)


def _outcome_from_exception(raised: BaseException, ran_ms: int) -> AttemptOutcome:
    """A handler may say how its attempt is to end; anything else is an error for the retry rule."""
    if isinstance(raised, Snooze):
        return Snoozed(round(raised.seconds * 1000), sanitize(str(raised.reason), SNOOZE_REASON_MAX))
    error, kinds = to_task_error(raised, OWN_FILES), exception_class_names(raised)
    if isinstance(raised, Fail):
        return Failed(error, ran_ms, kinds, "fail")
    if isinstance(raised, RetryAfter):
        return Failed(error, ran_ms, kinds, "retry", round(raised.seconds * 1000))
    return Failed(error, ran_ms, kinds)


def _prepare_arguments(handler: Handler, attempt: Attempt, context: Context) -> TaskError | None:
    """Fills in `context.args`; or what is wrong with them."""
    try:
        context.args = arguments.decode_arguments(attempt.args, attempt.results)
        handler.check_arguments(context.args)
    except MissingResult as error:
        return TaskError("MissingResult", str(error))
    except (BadArguments, NestingTooDeepError, msgspec.DecodeError, RecursionError) as error:
        return TaskError("BadArguments", str(error))
    return None


def _call(handler: Handler, context: Context) -> Any:
    args = context.args
    call = handler.function
    if handler.is_async:
        return _call_async(handler, context)
    return call(**args) if isinstance(args, Mapping) else call(*args)


def _call_async(handler: Handler, context: Context) -> Any:
    """On an event loop of its own, in this thread; a stop cancels it, as asyncio code expects."""

    async def main() -> Any:
        loop, me = asyncio.get_running_loop(), asyncio.current_task()

        def stop() -> None:
            if me is not None and context.stop_reason:
                loop.call_soon_threadsafe(me.cancel)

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


def _encode_result(returned: Any, handler: Handler, max_bytes: int) -> bytes | TaskError:
    try:
        result = ENCODER.encode(returned)
    # The value is the user's: what the encoder says of it, whatever class the error has, is the message.
    except Exception as error:  # noqa: BLE001
        problem = f"{handler.name} returned a {type(returned).__name__} that JSON cannot carry: {error}"
        return TaskError("ResultNotSerializable", problem[:500].encode("utf-8", "backslashreplace").decode())
    if len(result) > max_bytes:
        problem = f"the result of {handler.name} is {len(result)} bytes as JSON, at most {max_bytes}"
        return TaskError("ResultTooLarge", f"{problem}: store it, return a reference")
    return result
