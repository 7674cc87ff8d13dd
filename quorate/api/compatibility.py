"""Encode requests for an older peer, and decode the responses of a newer one.

Invariants:
- A request has no field with its default value, so a peer that lacks the field rejects only the calls that use it.
- A response may have unknown fields, unknown values of an enumeration, and values outside this release's limits.
- A response that lacks a required field, or has a value of another JSON type, is invalid.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from enum import StrEnum
from functools import cache
from types import UnionType
from typing import Annotated, Any, Literal, TypeVar, Union, cast, get_args, get_origin

import msgspec
from msgspec import Raw, ValidationError

T = TypeVar("T")

_list_fields = cache(msgspec.structs.fields)


def omit_defaults(kind: type[msgspec.Struct], given: msgspec.Struct | Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a body or query that differ from their defaults in `kind`, by their names in the API."""
    if isinstance(given, msgspec.Struct):
        given = {field.encode_name: getattr(given, field.name) for field in _list_fields(type(given))}
    defaults = _encode_defaults(kind)
    return {
        name: value
        for name, value in given.items()
        if value is not msgspec.UNSET and (name not in defaults or msgspec.json.encode(value) != defaults[name])
    }


@cache
def _encode_defaults(kind: type[msgspec.Struct]) -> dict[str, bytes]:
    """Return each default as JSON, which distinguishes `0` from `False` but not a tuple from a list."""
    defaults = {}
    for field in _list_fields(kind):
        default = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
        if default is not msgspec.NODEFAULT and default is not msgspec.UNSET:
            defaults[field.encode_name] = msgspec.json.encode(default)
    return defaults


def decode_response(body: bytes | Raw, kind: type[T]) -> T:
    """Decode the JSON response of a peer of any supported release.

    Raises:
        msgspec.DecodeError: The response is invalid.
    """
    try:
        return msgspec.json.decode(body, type=kind)
    except ValidationError:
        # msgspec has no open enumerations, and the log needs types such as `State` to stay closed.
        with suppress(ValidationError):
            return cast(T, _decode_parts(body, kind))
        raise


def _decode_parts(body: bytes | Raw, kind: Any) -> Any:
    """Decode a value that msgspec has rejected as a whole, or raise `ValidationError`."""
    origin = get_origin(kind) or kind
    arguments = get_args(kind)
    if origin is Annotated:
        return decode_response(body, arguments[0])
    if origin is Literal:
        return decode_response(body, type(arguments[0]))
    if origin in (Union, UnionType):
        for member in arguments:
            with suppress(ValidationError):
                return decode_response(body, member)
    elif origin in (Sequence, list):
        return [decode_response(item, arguments[0]) for item in msgspec.json.decode(body, type=list[Raw])]
    elif origin in (Mapping, dict):
        return {
            decode_response(msgspec.json.encode(key), arguments[0]): decode_response(value, arguments[1])
            for key, value in msgspec.json.decode(body, type=dict[str, Raw]).items()
        }
    elif isinstance(origin, type) and issubclass(origin, StrEnum):
        return _make_member(origin, decode_response(body, str))
    elif isinstance(origin, type) and issubclass(origin, msgspec.Struct):
        return _decode_struct(body, origin)
    raise ValidationError(f"expected {kind}")


def _decode_struct(body: bytes | Raw, kind: type[msgspec.Struct]) -> msgspec.Struct:
    given = msgspec.json.decode(body, type=dict[str, Raw])
    values = {}
    for field in _list_fields(kind):
        if field.encode_name in given:
            values[field.name] = decode_response(given[field.encode_name], field.type)
        elif field.required:
            raise ValidationError(f"the field `{field.encode_name}` is missing")
    return kind(**values)


def _make_member(kind: type[StrEnum], value: str) -> StrEnum:
    """Return an instance of an enumeration that equals none of its members."""
    member = str.__new__(kind, value)
    member._name_ = value.upper()
    member._value_ = value
    return member


def is_unknown_line(line: bytes, *keys: str) -> bool:
    """Return whether a line of an NDJSON response is of a newer kind: an object without any of the identifying keys."""
    try:
        fields = msgspec.json.decode(line, type=dict[str, Raw])
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return False
    return bool(fields) and fields.keys().isdisjoint(keys)
