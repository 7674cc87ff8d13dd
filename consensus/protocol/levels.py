"""Feature levels, which let different versions of Quorate share a log during a rolling upgrade.

Invariants:

- The cluster's level is replicated state and only increases. Nothing from a higher level enters the log, because an
  older peer could not apply it.
- Every command and field that was added after the first level is listed in `LEVELS` under the level that introduced
  it. This includes the fields of records. A new table needs no entry, because an empty table is never encoded.
- A value that sets no added field has the same encoding as in the first release, at every level. State hashes,
  snapshots, sizes and request digests therefore change neither with an upgrade nor when the level rises.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cache
from typing import Any, get_args

import msgspec
from msgspec import structs

from quorate.consensus.protocol import commands

Kind = type[msgspec.Struct]
Encode = Callable[[Any], bytes]
Strip = Callable[[Any, int], Any]
"""Takes a value and a feature level, and returns the value without the added fields that must not be encoded."""


class FeatureLevel(msgspec.Struct, frozen=True):
    """The additions of one feature level. A level that only corrects rules has none.

    A new field must come last and have a default. A struct is given as its class or, like the records that this
    module cannot import, by the name of its class. An ambiguous name must include the module.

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


class _StructStripper:
    """Removes the added fields from the values of one struct type.

    Args:
        kind: The struct type.
        added: The fields that it has gained, which are its last ones.
        nested: The fields that can contain a struct with added fields.
        strip_value: Removes the added fields from the value of such a field.
    """

    def __init__(self, kind: Kind, added: dict[str, AddedField], nested: set[str], strip_value: Strip) -> None:
        names = kind.__struct_fields__
        defaults = _defaults(kind)
        config = kind.__struct_config__
        omitted = defaults if config.omit_defaults and not config.array_like else {}
        self._kind = kind
        self._is_plain_array = config.array_like and not config.omit_defaults and config.tag is None
        self._strip_value = strip_value
        self._added_last_first = [(defaults[name], added[name]) for name in reversed(added)]
        self._nested = [(position, omitted.get(name)) for position, name in enumerate(names) if name in nested]

    def strip(self, value: msgspec.Struct, level: int) -> Any:
        """Return what must be encoded in place of `value` at the given feature level, or raise `FeatureLevelError`."""
        fields: Sequence[Any] = structs.astuple(value)
        count = len(fields)
        for default, added in self._added_last_first:
            if fields[count - 1] != default:
                if added.level <= level:
                    break
                if not added.is_hint:
                    raise FeatureLevelError(added.level)
            count -= 1
        is_changed = count < len(fields)
        for position, omitted in self._nested:
            inner = fields[position]
            if inner is omitted or position >= count:  # msgspec recognizes a default by identity.
                continue
            stripped = self._strip_value(inner, level)
            if stripped is not inner:
                fields = (*fields[:position], stripped, *fields[position + 1 :])
                is_changed = True
        if not is_changed:
            return value
        if self._is_plain_array:  # A tuple has the same encoding, and is faster to create.
            return fields[:count]
        return _truncate_struct(self._kind, count)(*fields[:count])


class LevelCodec:
    """Encodes values without the unused fields that the given feature levels have added.

    Every record is encoded whenever it changes, so the work that depends only on a type is done once, and a value that
    cannot contain an added field goes to msgspec as it is.
    """

    def __init__(self, levels: Mapping[int, FeatureLevel]) -> None:
        self._levels = levels
        self._newest = max(levels, default=OLDEST)
        self._commands = {kind: number for number, level in levels.items() for kind in level.commands}
        self._adds_fields = any(level.fields or level.hints for level in levels.values())
        self.added_fields = cache(self._find_added_fields)
        self._stripper_of: Callable[[type], Strip | None] = cache(self._build_stripper)

    def encode_command(self, command: commands.Command, level: int) -> bytes:
        """Encode a command for the given feature level, or raise `FeatureLevelError`."""
        if not self._commands and not self._adds_fields:
            return _encode(command)
        known_from = self._commands.get(type(command), OLDEST)
        if known_from > level:
            raise FeatureLevelError(known_from)
        if isinstance(command, commands.IdempotentCommand):
            command = structs.replace(command, command=self.encode_command(_decode(command.command), level))
        return _encode(self._strip(command, level))

    def wrap(self, encode_value: Encode) -> Encode:
        """Return an encoder that omits the added fields that are unset."""
        if not self._adds_fields:
            return encode_value
        stripper_of = self._stripper_of
        newest = self._newest

        def encode_stripped(value: Any) -> bytes:
            strip = stripper_of(type(value))
            return encode_value(value if strip is None else strip(value, newest))

        return encode_stripped

    def _strip(self, value: Any, level: int) -> Any:
        strip = self._stripper_of(type(value))
        return value if strip is None else strip(value, level)

    def _strip_items(self, items: Collection[Any], level: int) -> Collection[Any]:
        if not any(map(self._stripper_of, map(type, items))):
            return items
        return [self._strip(item, level) for item in items]

    def _strip_dict(self, items: dict[Any, Any], level: int) -> dict[Any, Any]:
        return {key: self._strip(item, level) for key, item in items.items()} if items else items

    def _build_stripper(self, kind: type) -> Strip | None:
        """Return the function that removes added fields from the values of a type, or None if they can have none."""
        if issubclass(kind, dict):
            return self._strip_dict
        if issubclass(kind, tuple | list):
            return self._strip_items
        if not issubclass(kind, msgspec.Struct):
            return None
        added = self.added_fields(kind)
        nested = self._find_nested_fields(kind)
        if not added and not nested:
            return None
        return _StructStripper(kind, added, nested, self._strip).strip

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
    """Define a struct as it was when it had only its first `field_count` fields. It takes them by position."""
    config = kind.__struct_config__
    fields = []
    for field in _fields_of(kind)[:field_count]:
        options: dict[str, Any] = {"default": field.default, "default_factory": field.default_factory}
        if field.required:  # It may follow an optional field, so it needs a default that no value is identical to.
            options["default"] = object()
        fields.append((field.name, Any, msgspec.field(name=field.encode_name, **options)))
    return msgspec.defstruct(
        kind.__name__,
        fields,
        tag=config.tag,
        tag_field=config.tag_field,
        array_like=config.array_like,
        omit_defaults=config.omit_defaults,
    )


_codec = LevelCodec(LEVELS)
encode = _codec.encode_command
fields_at = _codec.fields_at
type_at = _codec.type_at
structs_in = _codec.structs_in
pack = _codec.wrap(_encode)
"""Encode a value that another version may read."""
canonical = _codec.wrap(msgspec.msgpack.Encoder(order="deterministic").encode)
"""Like `pack`, but with sorted dictionary keys."""
