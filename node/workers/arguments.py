"""Convert an attempt's JSON arguments to the handler's types, and the handler's return value to JSON.

Invariants:
- Neither function raises. A failure is returned as a `TaskError`, which fails the attempt.
- Arguments without `$result` references are not searched for them.
"""

from collections.abc import Mapping
from typing import cast

import msgspec

from quorate.scheduling.model.handler import Arguments, BadArguments, Handler
from quorate.scheduling.model.task import Attempt, TaskError, TaskId
from quorate.scheduling.policy.graph import MissingResult, NestingTooDeepError, fill_results

RESULT_MARKER = b'"$result'
"""Bytes that show whether JSON arguments may contain a `$result` reference.

Arguments are re-encoded at submission, so JSON escape sequences cannot hide a reference from this search.
"""
_encode = msgspec.json.Encoder().encode


def prepare_arguments(attempt: Attempt, handler: Handler) -> Arguments | TaskError:
    """Return the positional arguments (a list) or keyword arguments (a dict) with which to call the handler."""
    try:
        arguments = decode_arguments(attempt.args, attempt.results)
        handler.check_arguments(arguments)
    except MissingResult as error:
        return TaskError("MissingResult", str(error))
    except (BadArguments, NestingTooDeepError, msgspec.DecodeError, RecursionError) as error:
        return TaskError("BadArguments", str(error))
    return arguments


def encode_result(value: object, handler: Handler, max_bytes: int) -> bytes | TaskError:
    """Return the handler's return value as JSON of at most `max_bytes`."""
    try:
        result = _encode(value)
    # Encoding a user-defined value can raise anything.
    except Exception as error:  # noqa: BLE001
        problem = f"{handler.name} returned a {type(value).__name__} that is not JSON-serializable: {error}"
        return TaskError("ResultNotSerializable", problem[:500].encode("utf-8", "backslashreplace").decode())
    if len(result) > max_bytes:
        problem = f"the result of {handler.name} is {len(result)} bytes as JSON (limit {max_bytes})"
        return TaskError("ResultTooLarge", f"{problem}; store it externally and return a reference")
    return result


def decode_arguments(args: bytes, results: Mapping[TaskId, bytes]) -> Arguments:
    """Decode arguments and substitute dependency results. Raises if they are not a JSON object or array."""
    value = msgspec.json.decode(args) if args else {}
    if RESULT_MARKER in args:
        value = fill_results(value, {task: msgspec.json.decode(result) for task, result in results.items()})
    if not isinstance(value, dict | list):
        raise BadArguments(f"args: expected a JSON object or array, got {type(value).__name__}")
    return cast("Arguments", value)
