"""Feature levels, which let different versions of Quorate share a log during a rolling upgrade.

Invariants:

- The cluster's level is replicated state and only increases. Nothing from a higher level enters the log, because an
  older peer would reject it and diverge.
- Every command and field that was added after the first level is listed here under the level that introduced it.
"""

from collections.abc import Mapping, Set
from functools import cache
from typing import Any, get_args

import msgspec
from msgspec import structs

from quorate.consensus.protocol import commands
from quorate.scheduling.cron.schedule import QueuedOccurrence, ScheduleSpec
from quorate.scheduling.model.declaration import Declaration, Signature
from quorate.scheduling.model.options import TaskOptions

Kind = type[msgspec.Struct]
Hints = Set[tuple[Kind, str]]


class FeatureLevel(msgspec.Struct, frozen=True):
    """The additions of one feature level. New fields of array-encoded structs must come last.

    Attributes:
        commands: New commands.
        fields: New fields by struct. A command that sets one is rejected below this level.
        hints: New optional fields by struct. They are omitted below this level.
    """

    commands: tuple[Kind, ...]
    fields: Mapping[Kind, tuple[str, ...]] = {}
    hints: Mapping[Kind, tuple[str, ...]] = {}


LEVELS: Mapping[int, FeatureLevel] = {
    2: FeatureLevel(
        (
            commands.CreateJoinToken,
            commands.RevokeJoinToken,
            commands.Join,
            commands.Reconcile,
            commands.ResolveConflict,
            commands.SetRollout,
            commands.DeleteRollout,
            commands.FinishRollout,
        ),
        fields={ScheduleSpec: ("config", "overrides")},
        hints={
            Declaration: ("idempotent", "partition", "is_async", "signatures"),
            Signature: ("schema", "positional_types", "named_types", "var_positional_type", "var_keyword_type"),
            commands.PeerDescriptor: ("versions", "threads", "async_slots"),
            commands.FireSchedule: ("priority_offset_ms",),
            commands.TriggerSchedule: ("priority_offset_ms",),
            TaskOptions: ("precomputed_recovery",),
            QueuedOccurrence: ("priority_offset_ms",),
        },
    ),
}


OLDEST, NEWEST = 1, max(LEVELS)
"""The range of feature levels that this version supports."""

_KINDS = {kind: number for number, level in LEVELS.items() for kind in level.commands}
_FIELDS: dict[Kind, dict[str, int]] = {}
"""The feature level that introduced each field that was added to a struct."""
for _number, _level in LEVELS.items():
    for _kind, _names in (*_level.fields.items(), *_level.hints.items()):
        _FIELDS.setdefault(_kind, {}).update(dict.fromkeys(_names, _number))
_HINTS: Hints = {(kind, name) for level in LEVELS.values() for kind, names in level.hints.items() for name in names}

canonical = msgspec.msgpack.Encoder(order="deterministic").encode
"""Encode a value with sorted dictionary keys."""
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(commands.Command).decode
_fields_of = cache(structs.fields)


class FeatureLevelError(Exception):
    """A command needs feature level `level`, which the cluster has not reached."""

    def __init__(self, level: int) -> None:
        super().__init__(f"the command requires feature level {level}")
        self.level = level


def encode(command: commands.Command, level: int) -> bytes:
    """Encode a command for the given feature level, or raise `FeatureLevelError`.

    Encoding for an older feature level is slower, because newer fields must be removed first.
    """
    if level >= NEWEST:
        return _encode(command)
    known_from = _KINDS.get(type(command), OLDEST)
    if known_from > level:
        raise FeatureLevelError(known_from)
    return _encode(_downgrade(command, level, _HINTS))


def encode_state_record(record: msgspec.Struct, level: int) -> bytes:
    """Encode a state record canonically, omitting unset fields that are newer than `level`."""
    if level < NEWEST and _has_newer_fields(type(record)):
        try:
            return canonical(_downgrade(record, level, frozenset()))
        except FeatureLevelError:
            pass  # Keep the field, so that an older version fails instead of losing data.
    return canonical(record)


def _downgrade(value: Any, level: int, hints: Hints) -> Any:
    """Return an encodable copy of a value without the fields that are newer than the given feature level.

    Raise `FeatureLevelError` if such a field is set and is not listed as safe to omit (`FeatureLevel.hints`).
    """
    if isinstance(value, commands.IdempotentCommand):
        return structs.replace(value, command=encode(_decode(value.command), level))
    if isinstance(value, msgspec.Struct):
        return _downgrade_struct(value, level, hints) if _has_newer_fields(type(value)) else value
    if isinstance(value, dict):
        return {key: _downgrade(item, level, hints) for key, item in value.items()}
    return [_downgrade(item, level, hints) for item in value] if isinstance(value, tuple | list) else value


def _downgrade_struct(value: msgspec.Struct, level: int, hints: Hints) -> Any:
    kind, config = type(value), value.__struct_config__
    newer, defaults = _FIELDS.get(kind, {}), _defaults(kind)
    encoded = {} if config.tag is None else {config.tag_field: config.tag}
    for name in kind.__struct_fields__:
        field_value = getattr(value, name)
        is_default = name in defaults and field_value == defaults[name]
        if newer.get(name, OLDEST) > level:
            if not is_default and (kind, name) not in hints:
                raise FeatureLevelError(newer[name])
        elif config.array_like or not is_default:
            encoded[name] = _downgrade(field_value, level, hints)
    return list(encoded.values()) if config.array_like else encoded


@cache
def _defaults(kind: Kind) -> dict[str, Any]:
    fields = _fields_of(kind)
    from_factories = {field.name: field.default_factory() for field in fields if callable(field.default_factory)}
    return from_factories | {field.name: field.default for field in fields if field.default is not msgspec.NODEFAULT}


@cache
def _has_newer_fields(kind: Kind) -> bool:
    """Return whether a struct, or any struct nested in it, has gained fields since the oldest feature level."""
    return not structs_in(kind, NEWEST).isdisjoint(_FIELDS)


def structs_in(kind: Any, level: int) -> frozenset[Kind]:
    """Return the struct types that a type can contain at the given feature level, including the type itself."""
    found: set[Kind] = set()
    waiting = [kind]
    while waiting:
        node = waiting.pop()
        if not (isinstance(node, type) and issubclass(node, msgspec.Struct)):
            waiting += get_args(node)
        elif node not in found:
            found.add(node)
            newer = _FIELDS.get(node, {})
            waiting += [field.type for field in _fields_of(node) if newer.get(field.name, OLDEST) <= level]
    return frozenset(found)
