"""One client operation in a history, with its argument and its result.

`call` and `ret` are the positions of the operation's invocation and response in the history. Operation `a` is known to
precede operation `b` only if `a.ret < b.call`. Values are compared as JSON, so `1`, `true` and `"1"` all differ.
"""

from enum import Enum

import msgspec

NEVER = 1 << 60
"""The return position of an operation that never returned."""

Json = None | bool | int | float | str | list["Json"] | tuple["Json", ...] | dict[str, "Json"]
"""A decoded JSON value. Arrays may be lists or tuples."""


class UnknownValue(Enum):
    """The result of an operation whose outcome is unknown."""

    UNKNOWN = "?"


UNKNOWN = UnknownValue.UNKNOWN

Value = None | int | str | bytes | tuple["Value", ...] | UnknownValue
"""A hashable JSON value. Arrays are tuples; objects, booleans and fractions are encoded as bytes."""


class HistoryOperation(msgspec.Struct, frozen=True, gc=False):
    """A call and its result. The operation is open, with result UNKNOWN, if no result was received."""

    process: int | str
    f: str
    key: Value
    argument: Value
    result: Value
    call: int
    ret: int
    """The position of the operation's response in the history.

    It is `NEVER` if the outcome is unknown. Such an operation may take effect at any time after its call, or not at
    all.
    """

    @property
    def is_open(self) -> bool:
        return self.ret == NEVER

    def __str__(self) -> str:
        parts = [self.f] if self.argument is None else [self.f, format_value(self.argument)]
        if self.result not in (UNKNOWN, self.argument):
            parts += ["->", format_value(self.result)]
        return " ".join(parts)


def normalize_value(json: Json) -> Value:
    """Convert JSON to a hashable value that preserves JSON equality."""
    if json is None or isinstance(json, str) or (isinstance(json, int) and not isinstance(json, bool)):
        return json
    if isinstance(json, list | tuple):
        return tuple(map(normalize_value, json))
    if isinstance(json, float) and json.is_integer():
        return int(json)
    return msgspec.json.encode(_normalize_numbers(json), order="sorted")


def _normalize_numbers(json: Json) -> Json:
    """Recursively convert integral floats such as 1.0 to integers."""
    if isinstance(json, dict):
        return {name: _normalize_numbers(item) for name, item in json.items()}
    if isinstance(json, list | tuple):
        return [_normalize_numbers(item) for item in json]
    return int(json) if isinstance(json, float) and json.is_integer() else json


def format_value(value: Value) -> str:
    """Format a value as JSON, or as `?` if it is unknown."""
    if value is UNKNOWN:
        return "?"
    if isinstance(value, bytes):
        return value.decode()
    if isinstance(value, tuple):
        return "[" + ",".join(map(format_value, value)) + "]"
    return msgspec.json.encode(value).decode()
