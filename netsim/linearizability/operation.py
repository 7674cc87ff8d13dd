"""An operation of a client: what it asked, what it was told, and between which two moments it was under way.

Law: positions are the order in which calls and answers were seen; `a.ret < b.call` means that a was over before b
began, and nothing else is known about their order. Values are compared as JSON, so `1`, `true` and `"1"` are three
things.
"""

from enum import Enum

import msgspec

NEVER = 1 << 60
"""The position of an answer that never came."""

Json = None | bool | int | float | str | list["Json"] | tuple["Json", ...] | dict[str, "Json"]
"""What JSON says, a list also as a tuple."""


class UnknownValue(Enum):
    """What an operation gives of which nobody knows what it gave."""

    UNKNOWN = "?"


UNKNOWN = UnknownValue.UNKNOWN

Value = None | int | str | bytes | tuple["Value", ...] | UnknownValue
"""null, whole number, text; a JSON list as a tuple; any other JSON as its encoding."""


class HistoryOperation(msgspec.Struct, frozen=True, gc=False):
    """`given`: with the call. `told`: with the answer; UNKNOWN without one."""

    process: int | str
    f: str
    key: Value
    argument: Value
    result: Value
    call: int
    ret: int
    """NEVER: it may have taken effect at any time after the call, or not at all."""

    @property
    def is_open(self) -> bool:
        return self.ret == NEVER

    def __str__(self) -> str:
        words = [self.f] if self.argument is None else [self.f, format_value(self.argument)]
        if self.result not in (UNKNOWN, self.argument):
            words += ["->", format_value(self.result)]
        return " ".join(words)


def normalize_value(json: Json) -> Value:
    """As it is compared. Equal JSON gives equal values, and different JSON different ones."""
    if json is None or isinstance(json, str) or (isinstance(json, int) and not isinstance(json, bool)):
        return json
    if isinstance(json, list | tuple):
        return tuple(map(normalize_value, json))
    if isinstance(json, float) and json.is_integer():
        return int(json)
    return msgspec.json.encode(_normalize_numbers(json), order="sorted")


def _normalize_numbers(json: Json) -> Json:
    """1.0 is 1, however deep it lies."""
    if isinstance(json, dict):
        return {name: _normalize_numbers(part) for name, part in json.items()}
    if isinstance(json, list | tuple):
        return [_normalize_numbers(part) for part in json]
    return int(json) if isinstance(json, float) and json.is_integer() else json


def format_value(value: Value) -> str:
    """As JSON."""
    if value is UNKNOWN:
        return "?"
    if isinstance(value, bytes):
        return value.decode()
    if isinstance(value, tuple):
        return "[" + ",".join(map(format_value, value)) + "]"
    return msgspec.json.encode(value).decode()
