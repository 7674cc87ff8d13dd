"""Codecs for collections, mappings, unions and records."""

import contextlib
import copy
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from quorate.conversion.codec import Codec, SchemaBuilder, call_user_code, find_change, is_same_value
from quorate.conversion.copying import copy_data
from quorate.conversion.plain import TAG, ConversionError, NoneType, convert_items, describe_json, encode_json, get_tag
from quorate.conversion.restoration import RecordTraits, Restoration, find_restoration, is_restoring_exactly
from quorate.conversion.schema import TypeNode, check_fields, describe_length, merge_errors, require_json
from quorate.conversion.untyped import AnyCodec, encode_pairs, read_tagged, untag_collection

ARRAY = frozenset[type]({list})
OBJECT = frozenset[type]({dict})
_CONTAINERS = (list, dict, set)


def _has_reference(data: Any) -> bool:
    return b'"$result' in encode_json(data)


class CollectionCodec(Codec):
    """Converts a collection whose items have one type. `accepted` is the annotated class, and `build` creates one."""

    json_types = ARRAY

    def __init__(self, accepted: type, build: Callable[[list[Any]], Any], item: Codec) -> None:
        self.name = accepted.__name__
        self._is_set = build in (set, frozenset)
        self._accepted = (accepted, set, frozenset) if self._is_set else (accepted, list, tuple)
        self._build = build
        self._item = item

    def _encode(self, value: Any, references: bool) -> list[Any]:
        if not isinstance(value, self._accepted) or isinstance(value, str | bytes | bytearray | Mapping | Iterator):
            raise self._wrong_value(value)
        if getattr(value, "maxlen", None) is not None:
            raise ConversionError("a deque would lose its `maxlen`; pass a list")
        items: Any = value
        if self._item.unchanged.issuperset(map(type, items)):
            data = list(items)
        else:
            data = convert_items(self._item.encode, items, references)
        # The order of a set differs between processes, but a repeated request must have the same body.
        return sorted(data, key=encode_json) if isinstance(value, set | frozenset) else data

    def decode(self, data: Any) -> Any:
        require_json(data := untag_collection(data), list)
        if not self._item.unchanged.issuperset(map(type, data)):
            data = convert_items(self._item.decode, data)
        value = call_user_code(self.name, self._build, data)
        if len(value) != len(data) and is_restoring_exactly():
            raise ConversionError(f"a {self.name} would drop the repeated items")
        return value

    def describe(self, builder: SchemaBuilder) -> TypeNode:
        return TypeNode("array", (builder.add(self._item),))


class TupleCodec(Codec):
    """Converts a tuple of fixed length."""

    name = "tuple"
    json_types = ARRAY

    def __init__(self, items: Sequence[Codec]) -> None:
        self._items = items

    def _encode(self, value: Any, references: bool) -> list[Any]:
        if not isinstance(value, tuple | list):
            raise self._wrong_value(value)
        return convert_items(lambda pair: pair[0].encode(pair[1], references), self._pair(value))

    def decode(self, data: Any) -> tuple[Any, ...]:
        require_json(data := untag_collection(data), list)
        return tuple(convert_items(lambda pair: pair[0].decode(pair[1]), self._pair(data)))

    def _pair(self, items: Sequence[Any]) -> Iterable[tuple[Codec, Any]]:
        if len(items) != len(self._items):
            raise ConversionError(describe_length(len(self._items), len(self._items), len(items)))
        return zip(self._items, items, strict=True)

    def describe(self, builder: SchemaBuilder) -> TypeNode:
        return TypeNode("tuple", tuple(map(builder.add, self._items)), required=len(self._items))


class MappingCodec(Codec):
    """Converts a mapping. A key whose JSON form is not a string is stored as JSON text, such as "7" or "[1,2]"."""

    json_types = OBJECT

    def __init__(self, name: str, build: Callable[[dict[Any, Any]], Any], key: Codec, item: Codec) -> None:
        self.name = name
        self._build = build
        self._key = key
        self._item = item

    def _encode(self, value: Any, references: bool) -> dict[str, Any]:
        if not isinstance(value, Mapping):
            raise self._wrong_value(value)
        # An untyped key that is not a string needs its tag, and the tag key itself must not appear in an object.
        if TAG in value or (isinstance(self._key, AnyCodec) and not all(type(key) is str for key in value)):
            return encode_pairs(
                value, lambda key: self._key.encode(key, False), lambda item: self._item.encode(item, references)
            )
        data = {}
        has_string_keys = str in self._key.unchanged
        for key, item in value.items():
            name = key if has_string_keys and type(key) is str else self._encode_key(key)
            try:
                data[name] = self._item.encode(item, references)
            except ConversionError as error:
                raise error.inside(name) from None
        if len(data) != len(value):
            raise ConversionError("two keys have the same JSON form")
        return data

    def _encode_key(self, key: Any) -> str:
        try:
            data = self._key.encode(key, False)
        except ConversionError as error:
            raise type(error)(f"invalid key: {error}") from None
        if type(data) is str:
            return data
        name = encode_json(data).decode()
        if self._decode_key(name) != key:
            kind = type(key).__name__
            advice = f"annotate the keys with one type, as in dict[{kind}, ...]"
            raise ConversionError(f"a key of type {kind} would become a string; {advice}")
        return name

    def decode(self, data: Any) -> Any:
        if get_tag(data) == "dict":
            _, items = read_tagged(data)
            pairs = convert_items(lambda pair: (self._key.decode(pair[0]), self._item.decode(pair[1])), items)
            return self._build(call_user_code(self.name, dict, pairs))
        require_json(data, dict)
        decoded = {}
        has_string_keys = str in self._key.unchanged
        for name, item in data.items():
            try:
                decoded[name if has_string_keys else self._decode_key(name)] = self._item.decode(item)
            except ConversionError as error:
                raise error.inside(name) from None
        if len(decoded) != len(data):
            raise ConversionError("two keys stand for the same value")
        return decoded if self._build is dict else self._build(decoded)

    def _decode_key(self, name: str) -> Any:
        with contextlib.suppress(ConversionError):
            return self._key.decode(name)
        try:
            key = self._key.decode(msgspec.json.decode(name))
            hash(key)
        except (TypeError, msgspec.DecodeError):
            raise ConversionError(f"invalid key: expected {self._key.name}") from None
        return key

    def describe(self, builder: SchemaBuilder) -> TypeNode:
        return TypeNode("map", (builder.add(self._item),))


class UnionCodec(Codec):
    """Converts a union. JSON data that is already a member's value stays as it is, or else the first match wins."""

    def __init__(self, members: Sequence[Codec]) -> None:
        self.name = " | ".join(member.name for member in members)
        self.json_types = frozenset[type]().union(*(member.json_types for member in members))
        self.unchanged = frozenset[type]().union(*(member.unchanged for member in members))
        self._members = members
        # `unchanged` covers None, and leaving it out gives `X | None` the error messages of `X`.
        self._others = [member for member in members if member.unchanged != {NoneType}]
        self._others.sort(key=lambda member: member.name != "float")  # A JSON number is a float rather than a Decimal.

    def _encode(self, value: Any, references: bool) -> Any:
        errors = []
        for member in self._others:
            try:
                data = member.encode(value, references)
            except ConversionError as error:
                errors.append(error)
                continue
            if len(self._find_candidates(data)) > 1 and not (references and _has_reference(data)):
                decoded = self.decode(data)
                if type(data) not in member.unchanged and (change := find_change(value, decoded)):
                    cause = f"because JSON cannot distinguish the members of {self.name}"
                    advice = "annotate it with one type, or give each class a field with its own Literal value"
                    raise ConversionError(f"{change.problem}, {cause}; {advice}", change.path)
            return data
        raise merge_errors(errors) if errors else self._wrong_value(value)

    def decode(self, data: Any) -> Any:
        if type(data) in self.unchanged:
            return data
        errors = []
        for member in self._find_candidates(data):
            try:
                return member.decode(data)
            except ConversionError as error:
                errors.append(error)
        raise merge_errors(errors) if errors else ConversionError(f"expected {self.name}, got {describe_json(data)}")

    def _find_candidates(self, data: Any) -> list[Codec]:
        if get_tag(data):
            return sorted(self._others, key=lambda member: member.name == "str")  # It would accept only the text.
        return [member for member in self._others if type(data) in member.json_types]

    def describe(self, builder: SchemaBuilder) -> TypeNode:
        return TypeNode("union", tuple(map(builder.add, self._members)))


class Field(NamedTuple):
    """A field of a record. `key` is its name in JSON, and `is_generated` says whether a function gives its default."""

    name: str
    key: str
    codec: Codec
    required: bool
    is_generated: bool = False
    mutable_default: Any = None
    """The default, if the class would share it among its instances and it can change."""


class Record(NamedTuple):
    """The structure of a dataclass, attrs class, Struct, named tuple or TypedDict.

    Attributes:
        cls: The class of the values.
        fields: The fields, in order.
        build: Creates a value from its fields by name.
        is_array: Whether the JSON form is an array instead of an object.
        has_hooks: Whether `build` runs user code, which may change the fields.
        tag: The name and value of a field that exists only in JSON and identifies the class.
        force: Like `build`, but ignores an exception of the hooks. It is required if there are any.
    """

    cls: type
    fields: Sequence[Field]
    build: Callable[[dict[str, Any]], Any]
    is_array: bool = False
    has_hooks: bool = False
    tag: tuple[str, Any] | None = None
    force: Callable[[dict[str, Any]], Any] | None = None


class RecordCodec(Codec):
    """Converts a `Record`. Unknown fields and instances of subclasses are rejected, because data would be lost."""

    def __init__(self, name: str, record: Record) -> None:
        self.name = name
        self.json_types = ARRAY if record.is_array else OBJECT
        self._record = record
        self._keys = [field.key for field in record.fields]
        self._required = [field.key for field in record.fields if field.required]
        self._mutable_defaults = [field for field in record.fields if field.mutable_default is not None]

    def _encode(self, value: Any, references: bool) -> Any:
        record = self._record
        if not isinstance(value, record.cls):
            raise self._wrong_value(value)
        if record.cls is not dict and type(value) is not record.cls:
            advice = "annotate it with the subclass, or with a union of the subclasses"
            subclass = type(value).__name__
            raise ConversionError(f"an instance of the subclass {subclass} would arrive as {self.name}; {advice}")
        data = self._encode_fields(value, references)
        if record.has_hooks and not (references and _has_reference(data)):
            self._check_repeatable(data, references)
        return list(data.values()) if record.is_array else data

    def _check_repeatable(self, data: dict[str, Any], references: bool) -> None:
        """Raise an error if the hooks change a field. An encoder that encrypts may change only its encoding."""
        repeated = self._encode_fields(self._decode_fields(data), references)
        if find_change(data, repeated) is None:
            return
        for field in self._record.fields:
            key = field.key
            decode = field.codec.decode
            if key in data and key in repeated and is_same_value(decode(data[key]), decode(repeated[key])):
                repeated[key] = data[key]
        if change := find_change(data, repeated):
            advice = "make its initialization repeatable, or use quorate.register_type"
            raise ConversionError(f"creating the {self.name} again changes this field; {advice}", change.path)

    def _encode_fields(self, value: Any, references: bool) -> dict[str, Any]:
        record = self._record
        if record.cls is dict:
            check_fields(value, self._required, self._keys)
            values = value
        else:
            values = {field.name: getattr(value, field.name, msgspec.UNSET) for field in record.fields}
            if record.tag is not None:
                values[record.tag[0]] = record.tag[1]
        data = {}
        for field in record.fields:
            item = values.get(field.name, msgspec.UNSET)
            try:
                if item is not msgspec.UNSET or field.required or record.is_array:
                    data[field.key] = field.codec.encode(item, references)
            except ConversionError as error:
                raise error.inside(field.name) from None
        return data

    def decode(self, data: Any) -> Any:
        if not self._record.is_array:
            require_json(data, dict)
            check_fields(data, self._required, self._keys)
            return self._decode_fields(data)
        require_json(data := untag_collection(data), list)
        if not len(self._required) <= len(data) <= len(self._keys):
            raise ConversionError(describe_length(len(self._required), len(self._keys), len(data)))
        return self._decode_fields(dict(zip(self._keys, data, strict=False)))

    def _decode_fields(self, data: dict[str, Any]) -> Any:
        values = {}
        for field in self._record.fields:
            try:
                if field.key in data:
                    values[field.name] = field.codec.decode(data[field.key])
            except ConversionError as error:
                raise error.inside(field.key) from None
        if self._record.tag is not None:
            values.pop(self._record.tag[0], None)
        restoration = find_restoration()
        if restoration is None:
            return call_user_code(self.name, self._record.build, self._add_defaults(values))
        return self._restore(values, restoration)

    def _add_defaults(self, values: dict[str, Any]) -> dict[str, Any]:
        """Give a new value its own copy of each mutable default that it needs."""
        omitted = [field for field in self._mutable_defaults if field.name not in values]
        return values | {field.name: copy_data(field.mutable_default) for field in omitted} if omitted else values

    def _restore(self, values: dict[str, Any], restoration: Restoration) -> Any:
        record = self._record
        if not record.has_hooks or record.force is None:
            value = call_user_code(self.name, record.build, self._add_defaults(values))
        else:
            # A hook can also change a container in place.
            given = {name: copy.copy(item) if type(item) in _CONTAINERS else item for name, item in values.items()}
            value = call_user_code(self.name, record.force, self._add_defaults(given))
            if restoration.is_exact:
                self._undo_changes(value, values)
        if len(values) < len(record.fields) and record.cls is not dict:
            omitted = [field.name for field in record.fields if field.name not in values]
            defaults = [getattr(value, name, msgspec.UNSET) for name in omitted]
            restoration.has_new_fields |= any(default is not msgspec.UNSET for default in defaults)
        return value

    def _undo_changes(self, value: Any, values: dict[str, Any]) -> None:
        """Assign the fields that a hook has changed. A conversion to another type with the same JSON form stays."""
        for field in self._record.fields:
            if field.name not in values:
                continue
            given = values[field.name]
            found = getattr(value, field.name, msgspec.UNSET)
            if found is given or (type(found) is type(given) and found == given):
                continue
            with contextlib.suppress(ConversionError):
                if field.codec.encode(found, False) == field.codec.encode(given, False):
                    continue
            assign = msgspec.structs.force_setattr if isinstance(value, msgspec.Struct) else object.__setattr__
            assign(value, field.name, given)

    def read_traits(self) -> RecordTraits:
        record = self._record
        return RecordTraits(
            frozenset(self._keys),
            frozenset(self._keys).difference(self._required),
            frozenset(field.key for field in record.fields if field.is_generated),
            has_arrays=record.is_array,
            has_validators=record.has_hooks,
        )

    def describe(self, builder: SchemaBuilder) -> TypeNode:
        fields = self._record.fields
        if self._record.is_array:
            return TypeNode("tuple", tuple(builder.add(field.codec) for field in fields), (), len(self._required))
        fields = sorted(fields, key=lambda field: not field.required)
        children = tuple(builder.add(field.codec) for field in fields)
        return TypeNode("record", children, tuple(field.key for field in fields), len(self._required))
