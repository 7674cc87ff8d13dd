"""Converts the text of query and path parameters to their declared types, and divides listings into pages.

Invariant: an invalid parameter raises a `ProblemError` that names it, shows its value and says what is expected.
"""

import binascii
from base64 import urlsafe_b64decode, urlsafe_b64encode
from bisect import bisect_right
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cache
from itertools import accumulate
from typing import Any, Final, TypeVar
from urllib.parse import parse_qsl

import msgspec

from quorate.api.parameters import Query, RecordNumber
from quorate.api.types import MAX_NAME_LENGTH
from quorate.node.admission.errors import UPGRADE_ADVICE, ProblemError, bad_request, invalid_field

QueryT = TypeVar("QueryT", bound=Query)
T = TypeVar("T")
MAX_QUERY_FIELDS: Final = 32
_FLAGS: Final = {"": True, "true": True, "false": False}
"""A flag is true if it has no value, as in `?verbose`."""


def split_query(query_string: str, allowed: Sequence[str]) -> dict[str, str]:
    """Return the text of each parameter, rejecting unknown, duplicate and non-UTF-8 parameters."""
    try:
        pairs = parse_qsl(query_string, keep_blank_values=True, errors="strict", max_num_fields=MAX_QUERY_FIELDS)
    except ValueError:
        raise bad_request(f"invalid query string; expected at most {MAX_QUERY_FIELDS} UTF-8 parameters") from None
    found: dict[str, str] = {}
    for name, value in pairs:
        if name not in allowed:
            detail = f"unknown query parameter {name[:100]!r}; supported parameters: {', '.join(allowed) or 'none'}"
            raise invalid_field(name[:100], f"{detail}; {UPGRADE_ADVICE}")
        if name in found:
            raise invalid_field(name, "duplicate query parameter; send it only once")
        found[name] = value
    return found


def parse_query(kind: type[QueryT], parameters: Mapping[str, str]) -> QueryT:
    """Convert query parameters, whose names must be fields of `kind`."""
    fields = query_fields(kind)
    for name, field in fields.items():
        if field.default is msgspec.NODEFAULT and name not in parameters:
            raise invalid_field(name, f"the parameter is required; expected {_describe(field.type)}")
    return kind(**{name: parse_parameter(name, text, fields[name].type) for name, text in parameters.items()})


def parse_parameter(name: str, text: str, kind: Any) -> Any:
    """Convert one parameter. msgspec's lax mode is not used, because it accepts `null`, `1e3` and Unix times."""
    json_type = json_schema(kind).get("type")
    value: object = text
    with suppress(ValueError):  # This includes `msgspec.ValidationError`.
        if json_type == "boolean":
            value = _FLAGS.get(text, text)
        elif json_type == "integer" and text.isascii() and text.isdigit():
            value = int(text)
        elif json_type == "number" and text.isascii():
            value = float(text)
        return msgspec.convert(value, kind)
    raise invalid_field(name, f"invalid value: got {text[:100]!r}, expected {_describe(kind)}")


@cache
def query_fields(kind: type[Query]) -> dict[str, msgspec.structs.FieldInfo]:
    return {field.name: field for field in msgspec.structs.fields(kind)}


@cache
def json_schema(kind: Any) -> dict[str, Any]:
    """Return the JSON schema of a parameter. None stands for a missing parameter, so it is not part of the schema."""
    schema = msgspec.json.schema(kind)
    found: dict[str, Any] = next(choice for choice in schema.get("anyOf", [schema]) if choice.get("type") != "null")
    if "$ref" in found:
        (found,) = schema["$defs"].values()
    return {"type": "string", "enum": [value for value in found["enum"] if value]} if "enum" in found else found


def _describe(kind: Any) -> str:
    schema = json_schema(kind)
    if "enum" in schema:
        return f"one of {', '.join(schema['enum'])}"
    if "description" in schema:
        return str(schema["description"])
    if "maximum" in schema:
        noun = "an integer" if schema["type"] == "integer" else "a number"
        return f"{noun} from {schema['minimum']} to {schema['maximum']}"
    return "`true` or `false`" if schema["type"] == "boolean" else f"a {schema['type']}"


def invalid_cursor() -> ProblemError:
    return invalid_field(
        "cursor", "invalid cursor; use the cursor from the previous page, or omit it for the first page"
    )


def encode_name_cursor(name: str) -> str:
    return urlsafe_b64encode(name.encode()).rstrip(b"=").decode()


def decode_name_cursor(cursor: str | None, max_length: int = MAX_NAME_LENGTH) -> str:
    if cursor is None:
        return ""
    try:
        name = urlsafe_b64decode(cursor.encode("ascii") + b"=" * (-len(cursor) % 4)).decode()
    except (binascii.Error, ValueError):
        name = ""
    if not 0 < len(name) <= max_length or encode_name_cursor(name) != cursor:
        raise invalid_cursor()
    return name


def encode_address_cursor(namespace: str, name: str) -> str:
    return encode_name_cursor(f"{namespace}/{name}")


def decode_address_cursor(cursor: str | None) -> tuple[str, str]:
    """Return the namespace and name after which the page starts. Both are empty for the first page."""
    namespace, slash, name = decode_name_cursor(cursor, 2 * MAX_NAME_LENGTH).partition("/")
    if cursor is not None and not slash:
        raise invalid_cursor()
    return namespace, name


def decode_number_cursor(cursor: str | None) -> int | None:
    return None if cursor is None else int(parse_parameter("cursor", cursor, RecordNumber))


def fit_page(items: Sequence[T], size_of: Callable[[T], int], max_bytes: int) -> Sequence[T]:
    """Return as many items as fit in a page's byte limit, but at least one."""
    return items[: max(1, bisect_right(list(accumulate(map(size_of, items))), max_bytes))]
