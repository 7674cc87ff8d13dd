"""Convert an attempt's JSON arguments to the handler's types, and the handler's return value to JSON.

Invariants:
- Neither public function raises. A failure is returned as a `TaskError`, which fails the attempt.
- Arguments without `$result` references are not searched for them.
"""

import contextlib
from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from quorate.conversion.codec import list_parts
from quorate.conversion.plain import ConversionError, decode_exact, encode_json
from quorate.conversion.references import is_reference
from quorate.conversion.untyped import encode_untyped, untag_container
from quorate.scheduling.model.handler import Arguments, BadArguments, Handler
from quorate.scheduling.model.task import Attempt, TaskError
from quorate.scheduling.policy.graph import (
    ALL_RESULTS,
    MissingResult,
    NestingTooDeepError,
    ResultReference,
    fill_results,
    map_references,
)

RESULT_MARKER = b"$result"
"""Bytes that show whether JSON arguments may contain a `$result` reference or an escaped key.

Arguments are re-encoded at submission, so JSON escape sequences cannot hide a reference from this search.
"""
MESSAGE_MAX = 1_000

HandlerFinder = Callable[[str, str], Handler | None]


def prepare_arguments(
    attempt: Attempt, handler: Handler, find_handler: HandlerFinder | None = None
) -> Arguments | TaskError:
    """Return the positional arguments (a list) or keyword arguments (a dict) with which to call the handler."""
    try:
        typed = {} if find_handler is None else _decode_results(attempt, find_handler)
        arguments = _decode_arguments(attempt, typed, exact=handler.converter.codecs.needs_exact_numbers)
        handler.check_arguments(arguments)
        handler.converter.decode_arguments(arguments)
        # Built-in handlers are meant to work with the JSON form.
        if typed and not handler.name.startswith("builtin."):
            _check_result_types(attempt, handler, typed)
    except MissingResult as error:
        return _make_error("MissingResult", str(error))
    except (BadArguments, NestingTooDeepError, msgspec.DecodeError, RecursionError) as error:
        return _make_error("BadArguments", str(error))
    except ConversionError as error:
        return _make_error("BadArguments", f"{handler.name}: argument {error}")
    # Conversion runs user code, such as the `__hash__` method of a key.
    except Exception as error:  # noqa: BLE001
        return _make_error("BadArguments", f"{handler.name}: converting the arguments raised {error!r}")
    return arguments


def _decode_results(attempt: Attempt, find_handler: HandlerFinder) -> dict[str, Any]:
    """Return those results of dependencies whose annotations this worker knows, as values of the annotated types."""
    typed: dict[str, Any] = {}
    for task, (name, version) in attempt.producers.items():
        if task in attempt.results and (producer := find_handler(name, version)) is not None:
            # Another version of the producer's code may have returned the result.
            with contextlib.suppress(ConversionError):
                typed[task] = producer.converter.decode_result(msgspec.json.decode(attempt.results[task]))
    return typed


def _decode_arguments(attempt: Attempt, typed: dict[str, Any], *, exact: bool) -> list[Any] | dict[str, Any]:
    decode = decode_exact if exact else msgspec.json.decode
    value: Any = decode(attempt.args) if attempt.args else {}
    if RESULT_MARKER in attempt.args:
        results = {str(task): decode(result) for task, result in attempt.results.items()}
        filled = fill_results(value, results, partial(_add_tags, typed))
        value = untag_container(filled) if is_reference(value) else filled
    if not isinstance(value, dict | list):
        raise BadArguments(f"args: expected a JSON object or array, got {type(value).__name__}")
    return value


def _add_tags(typed: dict[str, Any], reference: ResultReference, data: Any) -> Any:
    """Return a result in the tagged form, which lets a parameter without an annotation receive its type."""
    with contextlib.suppress(ConversionError):
        if (value := _look_up(typed, reference)) is not None:
            return encode_untyped(value)
    return data


def _look_up(typed: dict[str, Any], reference: ResultReference) -> Any:
    """Return the typed value that a reference stands for, or None if it is not known."""
    if reference.name == ALL_RESULTS:
        return list(typed.values())
    value = typed.get(reference.name)
    for step in reference.path.split(".") if reference.path else ():
        value = {str(key): part for key, part in (list_parts(value) or {}).items()}.get(step)
    return value


def _check_result_types(attempt: Attempt, handler: Handler, typed: dict[str, Any]) -> None:
    """Raise `ConversionError` if a dependency's result, such as a dataclass, would silently arrive in its JSON form."""
    arguments = map_references(msgspec.json.decode(attempt.args), lambda reference: _look_up(typed, reference))
    if isinstance(arguments, dict | list):
        handler.converter.require_annotations(arguments)


def encode_result(value: object, handler: Handler, max_bytes: int) -> bytes | TaskError:
    """Return the handler's return value as JSON of at most `max_bytes`."""
    try:
        result = encode_json(handler.converter.encode_result(value))
    # Encoding a user-defined value can raise anything.
    except Exception as error:  # noqa: BLE001
        problem = f"{handler.name} returned a {type(value).__name__} that cannot be stored as JSON: {error}"
        return _make_error("ResultNotSerializable", problem)
    if len(result) > max_bytes:
        problem = f"the result of {handler.name} is {len(result)} bytes as JSON (limit {max_bytes})"
        return TaskError("ResultTooLarge", f"{problem}; store it externally and return a reference")
    return result


def _make_error(kind: str, message: str) -> TaskError:
    return TaskError(kind, message[:MESSAGE_MAX].encode("utf-8", "backslashreplace").decode())
