"""The base class of codecs, each of which converts the values of one annotation."""

import contextlib
import dataclasses
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from datetime import datetime
from decimal import Decimal
from functools import cached_property
from typing import Any

import msgspec

from quorate.conversion.plain import (
    JSON_NAMES,
    ConversionError,
    to_builtin,
    to_plain,
    unwrap_numpy,
)
from quorate.conversion.references import Placeholder, Reference, is_reference
from quorate.conversion.restoration import RecordTraits, restoring
from quorate.conversion.schema import ANY, ENTRIES_MAX, NODES_MAX, SCHEMA_MAX_BYTES, TEXT_MAX, TypeNode


class Codec(ABC):
    """Converts between the values of one type and their JSON form. Both directions raise `ConversionError`.

    Attributes:
        name: Name of the type, for error messages.
        kind: The `TypeNode.kind` of a type without parts, or "" for any other type.
        json_types: The types of JSON data that `decode` may accept.
        unchanged: The types whose values are their own JSON form and need no check.
    """

    name = "Any"
    kind = ""
    json_types: frozenset[type] = frozenset(JSON_NAMES)
    unchanged: frozenset[type] = frozenset()

    def encode(self, value: Any, references: bool) -> Any:
        """Return the JSON form of a value. With `references`, a handle or a reference may stand for any part of it."""
        if type(value) in self.unchanged:
            return value
        if isinstance(value, (Placeholder, Reference)):
            return to_plain(value, references)
        if references and is_reference(value):
            return self._encode_reference(value)
        return self._encode(value, references)

    def _encode_reference(self, reference: dict[str, Any]) -> Any:
        try:
            return to_plain(reference)
        except ConversionError:
            if "or" not in reference:
                raise
        return {**to_plain({**reference, "or": None}), "or": self._encode(reference["or"], False)}

    @abstractmethod
    def _encode(self, value: Any, references: bool) -> Any:
        """Return the JSON form of a value that is not a reference."""

    @abstractmethod
    def decode(self, data: Any) -> Any:
        """Return the value that some JSON data stands for."""

    def describe(self, builder: "SchemaBuilder") -> TypeNode | None:  # noqa: ARG002 - used by subclasses
        """Return a node that accepts at least what `decode` accepts, or None to accept everything."""
        return TypeNode(self.kind) if self.kind else None

    def read_traits(self) -> RecordTraits:
        """Describe the records that this codec converts itself, without those of the codecs that it calls."""
        return RecordTraits()

    def outline(self) -> list[Any]:
        """Return JSON data that changes with the parts of the type which `describe` omits."""
        return []

    def _wrong_value(self, value: object) -> ConversionError:
        return ConversionError(f"expected {self.name}, got {'None' if value is None else type(value).__name__}")


REGISTERED: dict[type, Codec] = {}
"""The codecs that `register_type` has created."""


class UnusableCodec(Codec):
    """Rejects every value of a type that cannot be converted."""

    def __init__(self, problem: str) -> None:
        self._problem = problem

    def _encode(self, value: Any, references: bool) -> Any:  # noqa: ARG002
        raise ConversionError(self._problem)

    def decode(self, data: Any) -> Any:  # noqa: ARG002
        raise ConversionError(self._problem)


class RecursiveCodec(Codec):
    """Stands for a type inside its own definition. The compiler sets `target` when the definition is complete."""

    name = "a recursive type"
    target: Codec = UnusableCodec("the enclosing type cannot be converted")

    def _encode(self, value: Any, references: bool) -> Any:
        return self.target.encode(value, references)

    def decode(self, data: Any) -> Any:
        return self.target.decode(data)

    def describe(self, builder: "SchemaBuilder") -> TypeNode | None:
        return TypeNode("union", (builder.add(self.target),))


class SchemaBuilder:
    """Collects the nodes of a schema. Types that exceed the schema's limits are described as "any"."""

    def __init__(self) -> None:
        self.nodes: list[TypeNode] = []
        self._indexes: dict[Codec, int] = {}
        self._size_bytes = 0

    def add(self, codec: Codec) -> int:
        """Describe a codec's type and return the index of its node."""
        if codec in self._indexes:
            return self._indexes[codec]
        if len(self.nodes) == NODES_MAX or (type(codec).describe is Codec.describe and not codec.kind):
            return ANY
        index = self._indexes[codec] = len(self.nodes)
        self.nodes.append(TypeNode("any"))
        node = codec.describe(self)
        if node is None or max(len(node.children), len(node.names)) > ENTRIES_MAX:
            return index
        size_bytes = self._size_bytes + len(msgspec.msgpack.encode(node))
        if size_bytes <= SCHEMA_MAX_BYTES and all(len(name) <= TEXT_MAX for name in node.names):
            self.nodes[index] = node
            self._size_bytes = size_bytes
        return index


def call_user_code(name: str, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Call a constructor or a registered function, and report its exception as a `ConversionError`."""
    try:
        return function(*args, **kwargs)
    except RecursionError:
        raise
    except Exception as error:
        raise ConversionError(f"not a valid {name}: {type(error).__name__}: {str(error)[:200]}") from error


def find_change(original: Any, decoded: Any) -> ConversionError | None:
    """Compare a value with the result of its round trip, including the types and time zones of all of its parts.

    Except within `exact_types`, a subclass of `dict` or `list` may arrive as that type, as without an annotation.
    """
    original = unwrap_numpy(original)
    if type(decoded) in (dict, list):
        original = to_builtin(original)
    if type(original) is not type(decoded) and not (type(original) is int and type(decoded) is float):
        return ConversionError(f"a value of type {type(original).__name__} would arrive as {type(decoded).__name__}")
    before = list_parts(original)
    after = list_parts(decoded)
    if before is None or after is None:
        if isinstance(original, datetime) and _fixed_offset(original) != _fixed_offset(decoded):
            return ConversionError("the datetime would lose its time zone and keep only the UTC offset")
        is_nan = original != original and decoded != decoded  # noqa: PLR0124
        return None if is_nan or original == decoded else ConversionError("the value would change")
    if before.keys() != after.keys():
        return ConversionError("the keys or the length would change")
    for key, part in before.items():
        if change := find_change(part, after[key]):
            return change.inside(key if isinstance(key, int) else str(key))
    return None


def is_same_value(first: Any, second: Any) -> bool:
    """Return whether two values have the same types and parts. Objects without `__eq__` are compared by attribute."""
    try:
        return _is_same_value(first, second)
    except Exception:  # noqa: BLE001 - the comparison runs user code, and a value may contain itself
        return False


def _is_same_value(first: Any, second: Any) -> bool:
    if first is second:
        return True
    if type(first) is not type(second):
        return False
    before = list_parts(first)
    after = list_parts(second)
    if before is not None and after is not None:
        return before.keys() == after.keys() and all(_is_same_value(part, after[key]) for key, part in before.items())
    if isinstance(first, Decimal | datetime):
        return str(first) == str(second)  # `==` ignores the number of digits and the time zone.
    has_equality = any("__eq__" in vars(base) for base in type(first).__mro__[:-1])
    if not has_equality and not callable(first):
        state = first.__getstate__()
        return state is not None and _is_same_value(state, second.__getstate__())
    return bool(first == second)


def _fixed_offset(value: datetime) -> object:
    return "naive" if value.tzinfo is None else value.tzinfo.utcoffset(None)


def was_validated(codec: Codec, value: Any, validated: set[bytes]) -> bool:
    """Return whether the validators of a type have accepted a value, given the digests of earlier restorations."""
    with contextlib.suppress(ConversionError), restoring() as restoration:
        codec.encode(value, True)
        return bool(restoration.validated) and restoration.validated <= validated
    return False


def has_record(value: Any) -> bool:
    """Return whether a value is or contains an instance of a class that can validate its fields, such as a model."""
    if isinstance(value, Mapping):
        return any(map(has_record, value.values()))
    if isinstance(value, list | tuple | set | frozenset):
        return any(map(has_record, value))
    return list_parts(value) is not None


def list_parts(value: Any) -> Mapping[Any, Any] | None:
    """Return the items or fields of a value by key, index or name, or None if it has no parts."""
    cls = type(value)
    if isinstance(value, Mapping):
        return value
    if isinstance(value, list | tuple):
        return dict(enumerate(value))
    if hasattr(cls, "__pydantic_private__"):
        related = getattr(cls, "__sqlmodel_relationships__", ())  # They are not fields, but appear once they are read.
        # A model also lists the values of the cached properties that have been read.
        attributes = {
            name: part
            for name, part in vars(value).items()
            if not (name.startswith("_") or name in related or isinstance(getattr(cls, name, None), cached_property))
        }
        # SQLAlchemy does not set these attributes in a table model that it loads.
        extra = getattr(value, "__pydantic_extra__", None)
        private = getattr(value, "__pydantic_private__", None)
        return attributes | (extra or {}) | (private or {})
    if dataclasses.is_dataclass(cls):
        names = [field.name for field in dataclasses.fields(cls)]
    else:
        names = [*getattr(cls, "__struct_fields__", ()), *(field.name for field in getattr(cls, "__attrs_attrs__", ()))]
    return {name: getattr(value, name, None) for name in names} if names else None
