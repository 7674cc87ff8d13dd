"""The types that JSON represents as formatted strings. Peers and workers share these parsers."""

from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final, NamedTuple
from uuid import UUID

import msgspec

from quorate.conversion.plain import ConversionError, describe_json, get_tag


class StringFormat(NamedTuple):
    cls: type
    description: str


FORMATS: Final = {
    "decimal": StringFormat(Decimal, 'a decimal number such as "19.99"'),
    "datetime": StringFormat(datetime, 'an RFC 3339 timestamp such as "2030-01-31T09:00:00Z"'),
    "date": StringFormat(date, 'a date such as "2030-01-31"'),
    "time": StringFormat(time, 'a time such as "09:00:00"'),
    "timedelta": StringFormat(timedelta, 'an ISO 8601 duration such as "PT90S"'),
    "uuid": StringFormat(UUID, "a UUID string"),
    "bytes": StringFormat(bytes, "a base64 string"),
}


def split_zone(text: str) -> tuple[str, str]:
    """Split a timestamp such as `2030-01-31T09:00:00+01:00[Europe/Berlin]` (RFC 9557) into its time and zone name."""
    timestamp, bracket, zone = text.partition("[")
    return (timestamp, zone[:-1]) if bracket and zone.endswith("]") else (text, "")


def is_tagged_text(data: Any) -> bool:
    """Return whether data is a tagged value, such as a UUID, whose text a `str` parameter accepts."""
    return (kind := get_tag(data)) in FORMATS and kind != "bytes" and type(data.get("value")) is str


def parse_formatted(name: str, data: Any) -> Any:
    """Parse the plain or tagged JSON form of one of the `FORMATS`, ignoring the zone name of a timestamp."""
    cls, description = FORMATS[name]
    if get_tag(data) == name:
        data = data.get("value")
    kind = type(data)
    if cls is bytes and isinstance(data, bytes):
        return data
    if cls is Decimal and kind in (int, float, msgspec.Raw):
        data = bytes(data).decode() if kind is msgspec.Raw else repr(data)
    elif kind is not str:
        raise ConversionError(f"expected {description}, got {describe_json(data)}")
    try:
        return msgspec.convert(split_zone(data)[0] if cls is FORMATS["datetime"].cls else data, cls)
    except (ValueError, ArithmeticError):
        raise ConversionError(f"expected {description}, got a string in another format") from None


def to_base_datetime(value: datetime) -> datetime:
    """Convert an instance of a subclass, which msgspec does not encode. freezegun also replaces the name `datetime`."""
    converted: datetime = FORMATS["datetime"].cls.combine(value.date(), value.timetz())  # type: ignore[attr-defined]
    return converted
