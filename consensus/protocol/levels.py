"""Feature levels, which let different versions of Quorate share a log during a rolling upgrade.

Invariants:

- The cluster's level is replicated state and only increases. Nothing from a higher level enters the log, because an
  older peer could not apply it.
- Every command and field that was added after the first level is listed in `LEVELS` under the level that introduced
  it. This includes the fields of records. A new table needs no entry, because an empty table is never encoded.
- A value that sets no added field has the same encoding as in the first release, at every level. State hashes,
  snapshots, sizes and request digests therefore change neither with an upgrade nor when the level rises.
"""

from collections.abc import Callable, Mapping
from functools import cache
from typing import Any, get_args

import msgspec
from msgspec import structs

from quorate.consensus.protocol import commands

Kind = type[msgspec.Struct]
Encode = Callable[[Any], bytes]


class FeatureLevel(msgspec.Struct, frozen=True):
    """The additions of one feature level. A new field must come last and have a default.

    A struct is given as its class or, like the records that this module cannot import, by the name of its class. An
    ambiguous name must include the module.

    Attributes:
        commands: New commands.
        fields: New fields by struct. A command that sets one is rejected below this level.
        hints: New optional fields by struct. They are removed from a command below this level.
        widened: By struct, the previous type of each field that allows further values, such as a new member of an
            enumeration or a higher bound. The code must not use those values below this level.
    """

    commands: tuple[Kind, ...] = ()
    fields: Mapping[Kind | str, tuple[str, ...]] = {}
    hints: Mapping[Kind | str, tuple[str, ...]] = {}
    widened: Mapping[Kind | str, Mapping[str, Any]] = {}


LEVELS: Mapping[int, FeatureLevel] = {}
"""The additions of each level after the first."""

OLDEST, NEWEST = 1, max(LEVELS, default=1)
"""The range of feature levels that this version supports. Only a major version may raise `OLDEST`."""

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(commands.Command).decode
_fields_of = cache(structs.fields)


class FeatureLevelError(Exception):
    """A command needs feature level `level`, which the cluster has not reached."""

    def __init__(self, level: int) -> None:
        super().__init__(f"the command requires feature level {level}")
        self.level = level


class AddedField(msgspec.Struct, frozen=True):
    level: int
    is_hint: bool


class LevelCodec:
    """Encodes values without the unused fields that the given feature levels have added."""

    def __init__(self, levels: Mapping[int, FeatureLevel]) -> None:
        self._levels = levels
        self._newest = max(levels, default=OLDEST)
        self._commands = {kind: number for number, level in levels.items() for kind in level.commands}
        self.added_fields = cache(self._find_added_fields)
        self._nested_fields = cache(self._find_nested_fields)

    def encode_command(self, command: commands.Command, level: int) -> bytes:
        """Encode a command for the given feature level, or raise `FeatureLevelError`."""
        if not self._levels:
            return _encode(command)
        known_from = self._commands.get(type(command), OLDEST)
        if known_from > level:
            raise FeatureLevelError(known_from)
        if isinstance(command, commands.IdempotentCommand):
            command = structs.replace(command, command=self.encode_command(_decode(command.command), level))
        return _encode(self._strip(command, level))

    def wrap(self, encode_value: Encode) -> Encode:
        """Return an encoder that omits the added fields that are unset."""
        if not self._levels:
            return encode_value
        return lambda value: encode_value(self._strip(value, self._newest))

    def _strip(self, value: Any, level: int) -> Any:
        if isinstance(value, msgspec.Struct):
            return self._strip_struct(value, level)
        if isinstance(value, dict) and value:
            return {key: self._strip(item, level) for key, item in value.items()}
        if isinstance(value, tuple | list) and value:
            return [self._strip(item, level) for item in value]
        return value

    def _strip_struct(self, value: msgspec.Struct, level: int) -> msgspec.Struct:
        kind = type(value)
        added, nested = self.added_fields(kind), self._nested_fields(kind)
        if not added and not nested:
            return value
        fields, defaults = structs.asdict(value), _defaults(kind)
        for name in reversed(added):
            if fields[name] != defaults[name]:
                if added[name].level <= level:
                    break
                if not added[name].is_hint:
                    raise FeatureLevelError(added[name].level)
            del fields[name]
        config = kind.__struct_config__
        omits_defaults = config.omit_defaults and not config.array_like
        for name in nested & fields.keys():
            if not (omits_defaults and fields[name] is defaults.get(name)):  # msgspec recognizes a default by identity.
                fields[name] = self._strip(fields[name], level)
        return _truncate_struct(kind, len(fields))(**fields)

    def _find_added_fields(self, kind: Kind) -> dict[str, AddedField]:
        """Return the fields that a struct has gained since the first level, in the order of their definition."""
        found = {}
        for number, level in self._levels.items():
            for key in _list_keys(kind):
                found.update(dict.fromkeys(level.fields.get(key, ()), AddedField(number, is_hint=False)))
                found.update(dict.fromkeys(level.hints.get(key, ()), AddedField(number, is_hint=True)))
        last = kind.__struct_fields__[len(kind.__struct_fields__) - len(found) :]
        if found.keys() != set(last) or not found.keys() <= _defaults(kind).keys():
            raise TypeError(f"the new fields of {kind.__name__} must come last and have defaults: {', '.join(found)}")
        return {name: found[name] for name in last}

    def _find_nested_fields(self, kind: Kind) -> set[str]:
        """Return the fields of a struct that can contain a struct with added fields."""
        return {
            field.name
            for field in _fields_of(kind)
            if any(self.added_fields(inner) for inner in self.structs_in(field.type, self._newest))
        }

    def fields_at(self, kind: Kind, level: int) -> list[structs.FieldInfo]:
        """Return the fields that a struct has at the given feature level."""
        added = self.added_fields(kind)
        return [field for field in _fields_of(kind) if field.name not in added or added[field.name].level <= level]

    def type_at(self, kind: Kind, field: structs.FieldInfo, level: int) -> Any:
        """Return the type that a field of a struct has at the given feature level."""
        for number, added in sorted(self._levels.items()):
            for key in _list_keys(kind):
                if number > level and field.name in added.widened.get(key, {}):
                    return added.widened[key][field.name]
        return field.type

    def structs_in(self, kind: Any, level: int) -> frozenset[Kind]:
        """Return the struct types that a type can contain at the given feature level, including the type itself."""
        found: set[Kind] = set()
        waiting = [kind]
        while waiting:
            node = waiting.pop()
            if not (isinstance(node, type) and issubclass(node, msgspec.Struct)):
                waiting += get_args(node)
            elif node not in found:
                found.add(node)
                waiting += [field.type for field in self.fields_at(node, level)]
        return frozenset(found)


def _list_keys(kind: Kind) -> tuple[Kind | str, ...]:
    """Return the ways in which a `FeatureLevel` can refer to a struct."""
    return kind, kind.__name__, f"{kind.__module__}.{kind.__name__}"


@cache
def _defaults(kind: Kind) -> dict[str, Any]:
    fields = _fields_of(kind)
    from_factories = {field.name: field.default_factory() for field in fields if callable(field.default_factory)}
    return from_factories | {field.name: field.default for field in fields if field.default is not msgspec.NODEFAULT}


@cache
def _truncate_struct(kind: Kind, field_count: int) -> Kind:
    """Define a struct as it was when it had only its first `field_count` fields."""
    config = kind.__struct_config__
    fields = []
    for field in _fields_of(kind)[:field_count]:
        options: dict[str, Any] = {"default": field.default, "default_factory": field.default_factory}
        fields.append((field.name, Any, msgspec.field(name=field.encode_name, **options)))
    return msgspec.defstruct(
        kind.__name__,
        fields,
        kw_only=True,
        tag=config.tag,
        tag_field=config.tag_field,
        array_like=config.array_like,
        omit_defaults=config.omit_defaults,
    )


_codec = LevelCodec(LEVELS)
encode, fields_at, type_at, structs_in = _codec.encode_command, _codec.fields_at, _codec.type_at, _codec.structs_in
pack = _codec.wrap(_encode)
"""Encode a value that another version may read."""
canonical = _codec.wrap(msgspec.msgpack.Encoder(order="deterministic").encode)
"""Like `pack`, but with sorted dictionary keys."""
