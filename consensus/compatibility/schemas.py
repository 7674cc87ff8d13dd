"""Fingerprint the schemas of stored data and peer messages, to detect a field that no feature level declares.

Such a field is harmless until a peer writes it, and then the previous release can no longer read the log. The
fingerprints are therefore compared at startup and in every handshake, before anything is written.

Invariants:

- A fingerprint covers tags, the names, order and types of fields, their bounds, the values of enumerations, and the
  defaults that the encoding omits. It does not depend on class names, or on the versions of Python and msgspec.
- The additions of a feature level do not change the fingerprints of lower levels.
"""

from collections.abc import Iterable, Mapping
from enum import Enum, IntEnum
from fractions import Fraction
from functools import cache
from types import UnionType
from typing import Annotated, Any, Literal, NewType, Union, get_args, get_origin

import msgspec
from xxhash import xxh3_64_hexdigest

from quorate.consensus.compatibility.layouts import write_samples
from quorate.consensus.fsm.codec import DecodedEntry
from quorate.consensus.fsm.records.archives import TaskArchive
from quorate.consensus.fsm.records.keys import KeyRecord
from quorate.consensus.fsm.records.updates import UpdateRecord
from quorate.consensus.fsm.snapshot import StateChunk
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.islands.offline_log import OfflineRecord
from quorate.consensus.islands.outbox import OutboxEntry
from quorate.consensus.protocol import levels
from quorate.consensus.protocol.commands import Command, LogEntry
from quorate.consensus.protocol.commands.entry import RecoveryEntry
from quorate.consensus.protocol.members import RaftConfig
from quorate.consensus.protocol.messages import Hello, Message, SchemaFingerprints
from quorate.consensus.raft.core.identity import DiskIdentity
from quorate.consensus.storage.backup_format import BackupHeader
from quorate.consensus.storage.snapshot import SnapshotHeader
from quorate.consensus.storage.wal_format import SegmentHeader
from quorate.scheduling.model.history import ArchivedRecord
from quorate.scheduling.model.journal import JournalEntry
from quorate.scheduling.model.task import TimelineEvent

FINGERPRINT_LENGTH = 8
CONSTRAINTS = ("gt", "ge", "lt", "le", "multiple_of", "pattern", "min_length", "max_length")
"""The attributes of `msgspec.Meta` that decide whether a value can be decoded."""


def list_stored_types() -> dict[str, Any]:
    """Return the outermost type of each kind of data, including those that other records contain as bytes."""
    return {
        "commands": Command,
        "log entries": LogEntry | DecodedEntry | RecoveryEntry,
        "Raft configurations": RaftConfig,
        "journal entries": JournalEntry,
        "archives": TaskArchive,
        "archived records": ArchivedRecord | KeyRecord | UpdateRecord,
        "timeline events": TimelineEvent,
        "outbox entries": OutboxEntry,
        "offline results": OfflineRecord,
        **{f"table {name}": table.kind for name, table in Store().tables.items()},
    }


def list_envelope_types() -> dict[str, Any]:
    """Return the types of messages and headers. Unlike stored records, they ignore the fields of later releases."""
    return {
        "peer messages": Message | Hello,
        "file headers": DiskIdentity | SegmentHeader | SnapshotHeader | StateChunk | BackupHeader,
    }


@cache
def fingerprint_schemas() -> SchemaFingerprints:
    """Return the fingerprints of this build for each feature level that it supports."""
    return {level: _fingerprint_level(level) for level in range(levels.OLDEST, levels.NEWEST + 1)}


def _fingerprint_level(level: int) -> dict[str, str]:
    types = {name: fingerprint(kind, level) for name, kind in (list_stored_types() | list_envelope_types()).items()}
    return types | {name: _digest(sample) for name, sample in write_samples(level).items()}


def find_schema_difference(other: SchemaFingerprints) -> str:
    """Describe how another build's schemas differ from this one's, or return "" if they do not.

    A level or table that only one build knows is no difference, because it is unused until the level has risen. If each
    build lacks a table of the other, however, one was renamed or removed.
    """
    for level, own in fingerprint_schemas().items():
        theirs = other.get(level, {})
        changed = [name for name in own if name in theirs and own[name] != theirs[name]]
        if own.keys() - theirs.keys() and theirs.keys() - own.keys():
            changed += sorted(own.keys() ^ theirs.keys())
        if changed:
            return f"the builds define different formats for {', '.join(changed[:3])} at feature level {level}"
    return ""


def fingerprint(kind: Any, level: int) -> str:
    return _digest(_describe(kind, level).encode())


def _digest(data: bytes) -> str:
    return xxh3_64_hexdigest(data)[:FINGERPRINT_LENGTH]


def _describe(kind: Any, level: int) -> str:
    origin = get_origin(kind)
    arguments = get_args(kind)
    if origin is None:
        return _describe_class(kind, level)
    if origin is Annotated:
        return _describe(arguments[0], level) + "".join(map(_describe_bounds, arguments[1:]))
    if origin is Literal:
        return _describe_values(arguments)
    if origin in (Union, UnionType):
        later = [new for number, added in levels.LEVELS.items() if number > level for new in added.commands]
        return "|".join(sorted({_describe(member, level) for member in arguments if member not in later}))
    items = ",".join(_describe(item, level) for item in arguments if item is not Ellipsis)
    return f"map[{items}]" if issubclass(origin, Mapping) else f"array[{items}]"


@cache
def _describe_class(kind: Any, level: int) -> str:
    if isinstance(kind, NewType):
        return _describe(kind.__supertype__, level)
    if issubclass(kind, IntEnum):  # Only its name says what a number means.
        return _describe_values(f"{member.name}={member.value}" for member in kind)
    if issubclass(kind, Enum):
        return _describe_values(kind)
    if not issubclass(kind, msgspec.Struct):
        return str(kind.__name__)
    config = kind.__struct_config__
    descriptions = []
    always_encoded = [] if config.omit_defaults else levels.fields_at(kind, levels.OLDEST)
    for position, field in enumerate(levels.fields_at(kind, level)):
        default = "" if field.required or position < len(always_encoded) else f"={_describe_default(field)}"
        descriptions.append(f"{field.encode_name}:{_describe(levels.type_at(kind, field, level), level)}{default}")
    fields = ",".join(descriptions)
    return f"{config.tag}[{fields}]" if config.array_like else f"{config.tag}{{{fields}}}"


def _describe_values(values: Iterable[object]) -> str:
    plain = [value.value if isinstance(value, Enum) else value for value in values]
    return f"one of {sorted(map(ascii, plain))}"


def _describe_bounds(annotation: object) -> str:
    """Describe the constraints of a `msgspec.Meta`. Equal numbers, such as 0 and 0.0, have the same description."""
    bounds = [(name, value) for name in CONSTRAINTS if (value := getattr(annotation, name, None)) is not None]
    return "".join(f"({name} {value if isinstance(value, str) else Fraction(value)})" for name, value in bounds)


def _describe_default(field: msgspec.structs.FieldInfo) -> str:
    """Describe an omitted default. Changing it would change the meaning of stored data, but not the state hash."""
    default = field.default_factory() if callable(field.default_factory) else field.default
    return "" if default is msgspec.UNSET else levels.canonical(default).hex()
