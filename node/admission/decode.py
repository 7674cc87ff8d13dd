"""Decodes JSON request bodies and turns decoding errors into readable HTTP error responses.

Invariant: every invalid body raises a `ProblemError` that names the field. Input is never repaired or ignored.
"""

import re
from contextlib import suppress
from functools import cache
from typing import Any, Final, TypeVar

import msgspec

from quorate.api.schedules import ScheduleRequest
from quorate.api.tasks import ReadyRequest, TaskBatchRequest, TaskCancelRequest, TaskRequest, WaitRequest
from quorate.api.workflows import SignalRequest
from quorate.conversion.plain import NumberOutOfRangeError, parse_exact_number
from quorate.node.admission.depth import too_deep
from quorate.node.admission.errors import UPGRADE_ADVICE, ProblemError, invalid_field
from quorate.scheduling.model.task import Retry

T = TypeVar("T", bound=msgspec.Struct)

KEY_PLACEHOLDER: Final = "[...]"
"""The text that msgspec puts in an error path in place of a mapping key."""
MAX_SEARCH_BYTES: Final = 16 * 1024
MAX_SEARCH_KEYS: Final = 64


class _Envelope(msgspec.Struct):
    """A partial request schema, which finds the tasks of a batch without decoding them."""

    tasks: list[msgspec.Raw] | msgspec.UnsetType = msgspec.UNSET


@cache
def _decoder(request_type: type[msgspec.Struct]) -> msgspec.json.Decoder[Any]:
    has_arguments = request_type in (TaskRequest, TaskBatchRequest, ScheduleRequest, SignalRequest)
    return msgspec.json.Decoder(request_type, float_hook=parse_exact_number if has_arguments else None)


def _decode_json(body: bytes, request_type: type[msgspec.Struct]) -> Any:
    try:
        return _decoder(request_type).decode(body)
    except NumberOutOfRangeError:
        # Without the hook for exact numbers, msgspec rejects the number itself and reports its location.
        return msgspec.json.decode(body, type=request_type)


def decode(body: bytes, request_type: type[T]) -> T:
    """Decode a JSON body as `request_type`, or raise `ProblemError` (400)."""
    try:
        request: T = _decode_json(body, request_type)
    except msgspec.ValidationError as error:
        # An error in a local variable would form a reference cycle with its traceback, and keep the body in memory.
        raise _describe_invalid(body, str(error), request_type) from None
    except msgspec.DecodeError as error:
        raise ProblemError(400, "bad_request", _describe_malformed(body, str(error))) from None
    except UnicodeDecodeError as error:
        detail = f"the body is not UTF-8 ({error.reason}); send JSON encoded as UTF-8"
        raise ProblemError(400, "bad_request", detail) from None
    except RecursionError:
        raise too_deep("args") from None
    return request


def _describe_invalid(body: bytes, error: str, request_type: type[msgspec.Struct]) -> ProblemError:
    problem = _validation_problem(error, request_type)
    if KEY_PLACEHOLDER in problem.field:
        return invalid_field(_locate_invalid_key(problem.field, body, request_type), problem.detail)
    return problem


def _locate_invalid_key(field: str, body: bytes, request_type: type[msgspec.Struct]) -> str:
    """Find which key of a mapping failed validation, by validating each key separately.

    msgspec reports only a path such as `labels[...]`. This turns it into `labels.team`.
    """
    prefix, _, rest = field.partition(KEY_PLACEHOLDER)
    if len(body) > MAX_SEARCH_BYTES:
        return field
    with suppress(msgspec.MsgspecError, LookupError, TypeError, ValueError, AttributeError, RecursionError):
        document = found = msgspec.json.decode(body)
        for step in re.findall(r"[^.\[\]]+", prefix):
            found = found[int(step)] if isinstance(found, list) else found[step]
        for name, value in list(found.items())[:MAX_SEARCH_KEYS]:
            found.clear()
            found[name] = value
            try:
                _decode_json(msgspec.json.encode(document), request_type)
            except msgspec.ValidationError as error:
                if KEY_PLACEHOLDER in str(error):
                    return f"{prefix}.{name[:100]}{rest}"
    return field  # Fall back to the field path without the key.


def is_batch(body: bytes) -> bool:
    """Return whether the body has the form `{"tasks": [...]}`."""
    return b'"tasks"' in body and decode(body, _Envelope).tasks is not msgspec.UNSET


def count_tasks(body: bytes) -> int:
    """Return the length of the body's `tasks` array without decoding the tasks, or 1 if there is no such array."""
    if b'"tasks"' not in body:
        return 1
    try:
        return len(_decoder(_Envelope).decode(body).tasks or ()) or 1
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return 1  # Decoding the request reports the error.


def _describe_malformed(body: bytes, error: str) -> str:
    if not body.strip():
        return "the body is empty; expected a JSON object"
    if error == "Input data was truncated":
        return "the body is not JSON: unexpected end of input"
    return f"the body is not JSON: {error.removeprefix('JSON is malformed: ')}"


_ERROR_LOCATION: Final = re.compile(r"^(?P<detail>.*?)(?: - at (?:`key` in )?`\$?(?P<path>[^`]*)`)?$", re.DOTALL)


def _validation_problem(message: str, request_type: type[msgspec.Struct]) -> ProblemError:
    found = _ERROR_LOCATION.match(message)
    assert found is not None  # Every part of the pattern is optional.
    # The name of an unknown field can imitate a location, and some of the patterns below take quadratic time.
    detail = found["detail"]
    path = (found["path"] or "").removeprefix(".")[:1000]
    prefix = f"{path}." if path else ""
    if unknown := re.fullmatch(r"Object contains unknown field `(.*)`", detail, re.DOTALL):
        name = unknown[1][:100]
        detail = f"unknown field `{name}`; see /openapi.json for the supported fields; {UPGRADE_ADVICE}"
        return invalid_field(prefix + name, detail)
    if missing := re.fullmatch(r"Object missing required field `(.*)`", detail, re.DOTALL):
        return invalid_field(prefix + missing[1], f"the required field `{prefix}{missing[1]}` is missing")
    if named := re.fullmatch(rf"{re.escape(path.rpartition('.')[2])}(\.\w+): (.*)", detail):
        return invalid_field(path + named[1], named[2])  # A struct such as `Retry` has checked itself.
    field = re.sub(r"\[[^\]]*\]$", "", path)
    name = field.rpartition(".")[2]
    is_argument = re.search(r"(^|\.)args[.\[]", path)
    hint = None if is_argument else _field_hints(request_type).get(field) or _COMMON_HINTS.get(name)
    if detail.lower().startswith("invalid enum value") and (choices := _choices(request_type, name)):
        detail = f"invalid{detail[len('invalid') :]}, expected one of {', '.join(choices)}"
    if "matching regex" in detail and hint:
        detail = f"invalid string; expected {hint}"
    elif hint:
        detail = f"{detail[0].lower()}{detail[1:]} ({hint})"
    return invalid_field(path, detail)


@cache
def _field_hints(request_type: type[msgspec.Struct]) -> dict[str, str]:
    """Return the description of each field's valid values, by field name."""
    (_,), components = msgspec.json.schema_components([request_type])
    properties = components[request_type.__name__]["properties"]
    return {name: description for name, schema in properties.items() if (description := _description(schema))}


@cache
def _choices(request_type: type[msgspec.Struct], name: str) -> tuple[str, ...]:
    """Return the allowed values of the enum field `name`, at any depth in the request type."""
    _, components = msgspec.json.schema_components([request_type])
    for component in components.values():
        schema = component.get("properties", {}).get(name)
        for choice in () if schema is None else (schema, *schema.get("anyOf", ()), schema.get("items", {})):
            resolved = components.get(choice.get("$ref", "").rpartition("/")[2], choice)
            if "enum" in resolved:
                return tuple(str(value) for value in resolved["enum"] if value)
    return ()


def _description(schema: dict[str, Any]) -> str:
    if "description" in schema:
        return str(schema["description"])
    choices = (*schema.get("anyOf", ()), schema.get("items"), schema.get("propertyNames"))
    return next(filter(None, map(_description, filter(None, choices))), "")


_COMMON_TYPES: Final = (TaskRequest, Retry, WaitRequest, ReadyRequest, TaskCancelRequest)
_COMMON_HINTS: Final = {name: hint for kind in _COMMON_TYPES for name, hint in _field_hints(kind).items()}
"""The descriptions of the fields that are nested in other requests."""
