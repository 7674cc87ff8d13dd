"""JSON encoding and time formatting for responses.

msgspec does not check field types when encoding, so the server fills the `quorate.api` structs with values that are
already in wire form: `msgspec.Raw` for stored JSON, and strings for times. This avoids decoding payloads and gives all
timestamps the same width. Clients decode the same structs into Python objects and `datetime`.
"""

from datetime import UTC, datetime
from functools import lru_cache
from typing import Any, Final, TypeAlias, TypeVar

import msgspec

from quorate.conversion.uploads import add_links
from quorate.scheduling.messages import Message

T = TypeVar("T", bound=msgspec.Struct)

WireTime: TypeAlias = Any
"""An RFC 3339 string, or None, for a response field that clients decode as `datetime`."""
OMITTED: Final[Any] = msgspec.UNSET
"""Leaves a field out of the JSON, so that the client uses the field's default."""
NULL: Final[Any] = msgspec.Raw(b"null")
encode: Final = msgspec.json.Encoder().encode


def copy_fields(response: type[T], record: object, /, **converted: object) -> T:
    """Build a response from the `converted` fields, and take each other field from the record's attribute.

    A coded message is shown in English.
    """
    copied = {name: getattr(record, name) for name in response.__struct_fields__ if name not in converted}
    worded = {name: str(value) for name, value in copied.items() if isinstance(value, Message)}
    return response(**copied | worded, **converted)


def render_value(stored: bytes) -> msgspec.Raw:
    """Return stored arguments or a stored result, in which each blob has its size and a download link."""
    return msgspec.Raw(add_links(stored))


@lru_cache(maxsize=4096)
def _format_second(second: int) -> str:
    return datetime.fromtimestamp(second, UTC).strftime("%Y-%m-%dT%H:%M:%S")


@lru_cache(maxsize=1024)  # The tasks of one log entry share their timestamps.
def format_time(at_ms: int) -> WireTime:
    second, ms = divmod(at_ms, 1000)
    return f"{_format_second(second)}.{ms:03d}Z"


def format_hlc(timestamp: int) -> WireTime:
    return format_time(timestamp >> 16)


def format_optional_hlc(timestamp: int) -> WireTime:
    return format_hlc(timestamp) if timestamp else None


def format_optional_time(ms: int) -> WireTime:
    return format_time(ms) if ms else None
