"""From bytes to request types, and from what is wrong with them to words.

Law: every way in which bytes can be bad ends here, as a problem that names the field; nothing is repaired and
nothing is dropped.
"""

import re
from collections.abc import Iterable
from functools import cache
from typing import Any, Final, TypeVar

import msgspec

from quorate.node.admission.errors import ProblemError, invalid_field, not_built
from quorate.node.wire.failing_model import RetryRequest
from quorate.node.wire.model import NOT_BUILT_FIELDS, CancelRequest, ReadyRequest, TaskRequest, WaitRequest

T = TypeVar("T", bound=msgspec.Struct)

MAX_DEPTH: Final = 64
"""Nesting of arrays and objects in `args`."""


KEY_PLACEHOLDER: Final = "[...]"
"""As msgspec tells that one value of an object is wrong."""
MAX_SEARCH_BYTES: Final = 16 * 1024
MAX_SEARCH_KEYS: Final = 64
"""Only so much is looked through for its key."""


class _Envelope(msgspec.Struct):
    """Enough to tell one task from many."""

    tasks: msgspec.Raw | msgspec.UnsetType = msgspec.UNSET


@cache
def _decoder(kind: type[msgspec.Struct]) -> msgspec.json.Decoder[Any]:
    """One for each kind of body there is."""
    return msgspec.json.Decoder(kind)


def decode(body: bytes, kind: type[T]) -> T:
    """Raises Problem."""
    try:
        asked: T = _decoder(kind).decode(body)
    except msgspec.ValidationError as error:
        wrong = _validation_problem(str(error), kind)
        if KEY_PLACEHOLDER in wrong.field:
            wrong = invalid_field(_locate_invalid_key(wrong.field, body, kind), wrong.detail)
        raise wrong from None
    except msgspec.DecodeError as error:
        raise ProblemError(400, "bad_request", _describe_malformed(body, str(error))) from None
    except UnicodeDecodeError as error:
        raise ProblemError(
            400, "bad_request", f"a text in the body is not UTF-8 ({error.reason}); send JSON in UTF-8"
        ) from None
    except RecursionError:
        raise invalid_field("args", f"nested too deep; expected at most {MAX_DEPTH} levels") from None
    return asked


def _locate_invalid_key(field: str, body: bytes, kind: type[msgspec.Struct]) -> str:
    """`labels[...]` as `labels.team`: the one that is wrong when it is there alone."""
    place, _, rest = field.partition(KEY_PLACEHOLDER)
    if len(body) > MAX_SEARCH_BYTES:
        return field
    try:
        whole = found = msgspec.json.decode(body)
        for step in re.findall(r"[^.\[\]]+", place):
            found = found[int(step)] if isinstance(found, list) else found[step]
        for name, value in list(found.items())[:MAX_SEARCH_KEYS]:
            found.clear()
            found[name] = value
            try:
                _decoder(kind).decode(msgspec.json.encode(whole))
            except msgspec.ValidationError as error:
                if KEY_PLACEHOLDER in str(error):
                    return f"{place}.{name[:100]}{rest}"
    except (msgspec.MsgspecError, LookupError, TypeError, ValueError, AttributeError, RecursionError):
        pass  # it was not where it was told to be: the field without its key says enough
    return field


def is_batch(body: bytes) -> bool:
    """`{"tasks": [...]}` rather than one task object."""
    return b'"tasks"' in body and decode(body, _Envelope).tasks is not msgspec.UNSET


def check_depth(value: object, levels: int, field: str) -> None:
    """Raises Problem if arrays and objects stand in each other more than `levels` deep. Walks with its own stack."""
    waiting: list[tuple[object, int]] = [(value, 1)]
    while waiting:
        part, depth = waiting.pop()
        if not isinstance(part, dict | list):
            continue
        inner: Iterable[object] = part.values() if isinstance(part, dict) else part
        if depth > levels:
            raise invalid_field(field, f"nested too deep; expected at most {levels} levels")
        waiting.extend((item, depth + 1) for item in inner if isinstance(item, dict | list))


def _describe_malformed(body: bytes, error: str) -> str:
    if not body.strip():
        return "the body is empty; expected a JSON object"
    if error == "Input data was truncated":
        return "the body is not JSON: it ends too early"
    return f"the body is not JSON: {error.removeprefix('JSON is malformed: ')}"


_ERROR_LOCATION: Final = re.compile(r"^(?P<what>.*?)(?: - at (?:`key` in )?`\$?(?P<path>[^`]*)`)?$", re.DOTALL)
_UNKNOWN_FIELD: Final = re.compile(r"^Object contains unknown field `(?P<name>.*)`$", re.DOTALL)
_MISSING_FIELD: Final = re.compile(r"^Object missing required field `(?P<name>.*)`$", re.DOTALL)


def _validation_problem(message: str, kind: type[msgspec.Struct]) -> ProblemError:
    found = _ERROR_LOCATION.match(message)
    what = found["what"] if found else message
    path = ((found["path"] if found else "") or "").removeprefix(".")
    unknown = _UNKNOWN_FIELD.match(what)
    if unknown:
        name = unknown["name"][:100]
        field = _join_path(path, name)
        if name in NOT_BUILT_FIELDS:
            return not_built(f"the field `{field}`", field)
        return invalid_field(field, f"there is no field `{name}` here; see /openapi.json for those there are")
    missing = _MISSING_FIELD.match(what)
    if missing:
        field = _join_path(path, missing["name"])
        return invalid_field(field, f"the field `{field}` is missing; it is required")
    inside_args = re.search(r"(^|\.)args[.\[]", path)
    field = re.sub(r"\[[^\]]*\]$", "", path)
    words = None if inside_args else (_field_hints(kind).get(field) or _COMMON_HINTS.get(field.rpartition(".")[2]))
    if what.lower().startswith("invalid enum value") and (choices := _choices(kind, field.rpartition(".")[2])):
        what = f"invalid{what[len('invalid') :]}, expected one of {', '.join(choices)}"
    if "matching regex" in what and words:
        what = f"got a text that is not allowed here; expected {words}"
    elif words:
        what = f"{what[0].lower()}{what[1:]} ({words})"
    return invalid_field(path, what)


def _join_path(path: str, name: str) -> str:
    return f"{path}.{name}" if path else name


def _collect_common_hints() -> dict[str, str]:
    """What is expected of a field by its name, wherever in a request it stands."""
    words: dict[str, str] = {}
    for kind in (TaskRequest, RetryRequest, WaitRequest, ReadyRequest, CancelRequest):
        words |= _field_hints(kind)
    return words


@cache
def _field_hints(kind: type[msgspec.Struct]) -> dict[str, str]:
    """What is expected of a field of this type, from its description."""
    (_,), components = msgspec.json.schema_components([kind])
    properties = components[kind.__name__]["properties"]
    return {name: told for name, schema in properties.items() if (told := _description(schema))}


@cache
def _choices(kind: type[msgspec.Struct], name: str) -> tuple[str, ...]:
    """What may stand in the field of this name, wherever in a request of this type it stands."""
    _, components = msgspec.json.schema_components([kind])
    for component in components.values():
        schema = component.get("properties", {}).get(name)
        for choice in () if schema is None else (schema, *schema.get("anyOf", ()), schema.get("items", {})):
            named = components.get(choice.get("$ref", "").rpartition("/")[2], choice)
            if "enum" in named:
                return tuple(str(value) for value in named["enum"] if value)
    return ()


def _description(schema: dict[str, Any]) -> str:
    if "description" in schema:
        return str(schema["description"])
    for choice in (*schema.get("anyOf", ()), schema.get("items", {}), schema.get("propertyNames", {})):
        told = _description(choice) if choice else ""
        if told:
            return told
    return ""


_COMMON_HINTS: Final = _collect_common_hints()
