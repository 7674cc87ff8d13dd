"""Codecs for values that have no parts."""

# ruff: noqa: ARG002 - a scalar cannot contain a reference

import enum
from collections.abc import Callable, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final

import msgspec

from quorate.conversion.blobs import INLINE_BYTES
from quorate.conversion.codec import Codec, SchemaBuilder, call_user_code
from quorate.conversion.formats import FORMATS, is_tagged_text, parse_formatted, split_zone, to_base_datetime
from quorate.conversion.plain import (
    SCALARS,
    ConversionError,
    NoneType,
    check_finite,
    describe_json,
    encode_json,
    round_numbers,
    to_plain,
    unwrap_numpy,
)
from quorate.conversion.restoration import is_restoring_exactly
from quorate.conversion.schema import PRIMITIVES, TypeNode, describe_choices, require_json

_OTHER_JSON_TYPES: Final = {"decimal": PRIMITIVES["float"], "bytes": frozenset[type]({bytes})}
_TO_BASE_CLASS: Final[dict[type, Callable[[Any], Any]]] = {
    Decimal: Decimal,
    datetime: to_base_datetime,
    date: lambda value: FORMATS["date"].cls(value.year, value.month, value.day),
    time: lambda value: datetime.combine(date.min, value).timetz(),
    timedelta: lambda value: timedelta(value.days, value.seconds, value.microseconds),
    FORMATS["uuid"].cls: lambda value: FORMATS["uuid"].cls(int=value.int),
}
"""Conversions for instances of subclasses, such as those of freezegun or asyncpg, which msgspec does not format."""


class PrimitiveCodec(Codec):
    """Converts `str`, `int`, `bool` or None. A boolean is not accepted as an integer."""

    def __init__(self, cls: type, kind: str) -> None:
        self.name = "None" if cls is NoneType else cls.__name__
        self.json_types = self.unchanged = PRIMITIVES[kind]
        self._cls = cls
        self.kind = kind

    def _encode(self, value: Any, references: bool) -> Any:
        value = unwrap_numpy(value)
        if type(value) is self._cls:
            return value
        if not isinstance(value, self._cls) or isinstance(value, bool):
            raise self._wrong_value(value)
        # `str(value)` would call the subclass, and return the name of an enum member instead of its value.
        return str.__str__(value) if isinstance(value, str) else int.__index__(value)  # type: ignore[arg-type]

    def decode(self, data: Any) -> Any:
        if type(data) is dict and self._cls is str and is_tagged_text(data):
            return data["value"]
        require_json(data, self._cls)
        return data


class FloatCodec(Codec):
    name = kind = "float"
    json_types = PRIMITIVES["float"]

    def _encode(self, value: Any, references: bool) -> float:
        value = unwrap_numpy(value)
        if isinstance(value, float):
            return check_finite(float(value))
        if isinstance(value, bool) or not isinstance(value, int):
            raise self._wrong_value(value)
        return self.decode(int(value))

    def decode(self, data: Any) -> float:
        if type(data) is float:
            return data
        if type(data) is msgspec.Raw:
            return float(bytes(data))
        if type(data) is not int:
            raise ConversionError(f"expected a number, got {describe_json(data)}")
        if data.bit_length() > 1023 or float(data) != data:
            raise ConversionError("a float cannot hold this integer exactly; annotate it as `int | float`")
        return float(data)


class FormatCodec(Codec):
    """Converts one of the `FORMATS`, or `bytearray`."""

    def __init__(self, kind: str, cls: type | None = None) -> None:
        self.kind = kind
        self._cls = cls or FORMATS[kind].cls
        self.name = self._cls.__name__
        self.json_types = frozenset({str, *_OTHER_JSON_TYPES.get(kind, ())})

    def _encode(self, value: Any, references: bool) -> Any:
        if self._cls is Decimal and type(value) is int:
            return str(value)
        if self.kind == "bytes" and isinstance(value, bytes | bytearray | memoryview):
            data = bytes(value)
            # msgspec would encode large data as base64 too, but it normally becomes a blob.
            return data if len(data) >= INLINE_BYTES else str(msgspec.to_builtins(data))
        if not isinstance(value, self._cls) or (self.kind == "date" and isinstance(value, datetime)):
            raise self._wrong_value(value)
        text = self._format(value)
        # msgspec rounds UTC offsets to minutes, and a subclass can have a higher resolution.
        # Decimals are exempt because NaN differs from itself.
        if self._cls is not Decimal and self.decode(text) != value:
            raise ConversionError(f"this {type(value).__name__} cannot be represented exactly as {self.name}")
        return text

    def _format(self, value: Any) -> str:
        if isinstance(value, time) and value.tzinfo is not None and value.utcoffset() is None:
            raise ConversionError("a time cannot keep a time zone without a fixed offset; use a datetime")
        return str(msgspec.to_builtins(value if type(value) is self._cls else _TO_BASE_CLASS[self._cls](value)))

    def decode(self, data: Any) -> Any:
        value = parse_formatted(self.kind, data)
        return bytearray(value) if self._cls is bytearray else value


class DatetimeCodec(FormatCodec):
    """Converts datetimes. It keeps the name of a `ZoneInfo`, on which arithmetic across a clock change depends."""

    def _format(self, value: Any) -> str:
        text = super()._format(value)
        zone = value.tzinfo
        if zone is None or zone.utcoffset(None) is not None:
            return text
        key = getattr(zone, "key", None)
        if not isinstance(key, str):
            raise ConversionError(
                f"a time zone of type {type(zone).__name__} cannot be sent; use zoneinfo.ZoneInfo or convert to UTC"
            )
        return f"{text}[{key}]"

    def decode(self, data: Any) -> datetime:
        value: datetime = parse_formatted("datetime", data)
        key = split_zone(data["value"] if type(data) is dict else data)[1]
        if not key:
            return value
        from zoneinfo import ZoneInfo

        try:
            zone = ZoneInfo(key)
            # Prefer the given wall-clock time, which `astimezone` would move if a clock change skips it.
            for fold in (0, 1):
                local = value.replace(tzinfo=zone, fold=fold)
                if value.tzinfo is None or local.utcoffset() == value.utcoffset():
                    return local
            return value.astimezone(zone)
        except (LookupError, ValueError, OSError, OverflowError):
            raise ConversionError("expected an IANA time zone such as [Europe/Berlin] after the timestamp") from None


class ChoiceCodec(Codec):
    """Converts a `Literal` or an enum, given each allowed value with its JSON form."""

    def __init__(self, name: str, choices: Sequence[tuple[Any, Any]]) -> None:
        self.name = name
        self.json_types = frozenset(type(data) for _, data in choices)
        self._values = {(type(data), data): value for value, data in choices}
        self._texts = tuple(encode_json(data).decode() for _, data in self._values)

    def _encode(self, value: Any, references: bool) -> Any:
        data = enum_to_json(value) if isinstance(value, enum.Enum) else unwrap_numpy(value)
        key = (type(data), data)
        if type(data) not in self.json_types or key not in self._values or self._values[key] != value:
            raise ConversionError(f"expected {self.name}, got another value of type {type(value).__name__}")
        return data

    def decode(self, data: Any) -> Any:
        if type(data) not in self.json_types or (type(data), data) not in self._values:
            raise ConversionError(describe_choices(self._texts))
        return self._values[type(data), data]

    def describe(self, builder: SchemaBuilder) -> TypeNode:
        return TypeNode("choice", names=self._texts)


def enum_to_json(member: enum.Enum) -> Any:
    """Return a member's value if JSON can represent it exactly, and otherwise its name."""
    return member.value if type(member.value) in SCALARS else member.name


class OpenEnumCodec(Codec):
    """Converts an enum that accepts more than its members' values: a `Flag`, or one that defines `_missing_`."""

    def __init__(self, cls: type[enum.Enum]) -> None:
        self.name = cls.__name__
        self._cls = cls

    def _encode(self, value: Any, references: bool) -> Any:
        if not isinstance(value, self._cls):
            raise self._wrong_value(value)
        return to_plain(value.value)

    def decode(self, data: Any) -> Any:
        try:
            member = self._cls(round_numbers(data))
        except (ValueError, TypeError, AttributeError):
            raise ConversionError(f"not a valid {self.name}") from None
        if member.value != round_numbers(data) and is_restoring_exactly():
            raise ConversionError(f"{self.name} replaces this value with another member")
        return member


class SubclassCodec(Codec):
    """Converts a NumPy scalar type or a subclass of a primitive type, by passing the primitive to its constructor."""

    def __init__(self, cls: type, base: Codec) -> None:
        self.name = cls.__name__
        self.json_types = base.json_types
        self._cls = cls
        self._base = base

    def _encode(self, value: Any, references: bool) -> Any:
        data = self._base.encode(value, False)
        if self._base.encode(self.decode(data), False) != data:
            raise ConversionError(f"the value cannot be represented exactly as {self.name}")
        return data

    def decode(self, data: Any) -> Any:
        value = call_user_code(self.name, self._cls, self._base.decode(data))
        encoded = self._base.encode(value, False)  # A narrow float type overflows to infinity.
        if is_restoring_exactly() and encoded != self._base.decode(data):
            raise ConversionError(f"the value cannot be represented exactly as {self.name}")
        return value

    def describe(self, builder: SchemaBuilder) -> TypeNode | None:
        return self._base.describe(builder)
