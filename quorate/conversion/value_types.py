"""Describe the parts of a value that only an annotation can restore from JSON, such as decimals and records.

The same JSON data converts to a `Decimal` under one annotation and to a string under another. A workflow records this
description, so that it can tell whether new annotations still give it the value that it saw.

Invariants:
- A description has no names of classes, so it does not change if a class moves or is renamed.
- A description has at most `TYPES_MAX_BYTES` of paths and types. It omits the deepest parts of a larger value.
"""

import enum
from collections import defaultdict, deque
from collections.abc import Mapping
from typing import Any, Final

from quorate.conversion.codec import list_parts
from quorate.conversion.formats import FORMATS
from quorate.conversion.plain import SCALARS, ConversionError

TYPES_MAX_BYTES: Final = 2_048
_MEMBER: Final = "enum member "
_KEYS: Final = "{}"
_ITEMS: Final = "[]"
_PLAIN: Final = {"string", "number", "mapping"}
_COLLECTIONS: Final = ("tuple", "set")
"""An annotation such as `Sequence` may turn these into lists, because the code then relies on nothing else."""


class ValueTypes:
    """The types in a value by path. All items of a collection share one path, as in `.lines[].price`."""

    def __init__(self, value: Any) -> None:
        self._types: defaultdict[str, set[str]] = defaultdict(set)
        self._members: defaultdict[str, set[type[enum.Enum]]] = defaultdict(set)
        pending = deque([("", value)])
        visited = set()
        while pending:
            path, part = pending.popleft()
            self._add(path, part)
            # A validator can link a record to its parent.
            if type(part) not in SCALARS and id(part) not in visited:
                visited.add(id(part))
                pending += _list_children(path, part)

    def _add(self, path: str, part: Any) -> None:
        types = self._types[path]
        if isinstance(part, enum.Enum):
            types.update(("enum", f"{_MEMBER}{part.name}"))
            self._members[path].add(type(part))
        elif name := _name_type(part):
            types.add(name)

    @property
    def is_plain(self) -> bool:
        """Whether JSON alone preserves the value."""
        return all(types <= ({"string"} if path.endswith(_KEYS) else _PLAIN) for path, types in self._types.items())

    def describe(self) -> dict[str, list[str]]:
        """Return the description to record."""
        description = {}
        size_bytes = 0
        for path, types in self._types.items():
            size_bytes += sum([len(path.encode()) + len(name.encode()) for name in types])
            if types and size_bytes <= TYPES_MAX_BYTES:
                description[path] = sorted(types)
        return description

    def check(self, recorded: Mapping[str, list[str]], *, is_annotated: bool) -> None:
        """Raise `ConversionError` if a part has lost its recorded type. A rollback may have removed a whole field."""
        for path, types in recorded.items():
            if path not in self._types:
                continue
            for name in sorted(set(types) - self._types[path]):
                if name.startswith(_MEMBER):
                    self._check_renamed(path, name.removeprefix(_MEMBER))
                elif name not in _COLLECTIONS or not is_annotated:
                    raise ConversionError(f"the {name} that the workflow saw would become another type", path)

    def _check_renamed(self, path: str, member: str) -> None:
        for cls in self._members[path]:
            # A member that has become an alias still has its value.
            if member in cls.__members__ and f"{_MEMBER}{cls[member].name}" not in self._types[path]:
                raise ConversionError(f"the value of {cls.__name__}.{member} now stands for another member", path)


def _name_type(part: Any) -> str:
    """Return the name of a type, or "" if the type is not compared."""
    if part is None or isinstance(part, list | deque):
        return ""
    if isinstance(part, str):
        return "string"
    if isinstance(part, int | float):
        return "number"
    if isinstance(part, Mapping):
        return "mapping"
    if type(part) is tuple:
        return "tuple"
    if isinstance(part, set | frozenset):
        return "set"
    if isinstance(part, bytearray):
        return "bytes"
    return next((kind for kind, each in FORMATS.items() if type(part) is each.cls), "object")


def _list_children(path: str, part: Any) -> list[tuple[str, Any]]:
    if isinstance(part, Mapping):
        return [(path + _KEYS, key) for key in part] + [(path + _ITEMS, item) for item in part.values()]
    if isinstance(part, tuple) and hasattr(part, "_asdict"):
        return [(f"{path}.{name}", item) for name, item in part._asdict().items()]
    if isinstance(part, list | tuple | set | frozenset | deque):
        return [(path + _ITEMS, item) for item in part]
    fields = list_parts(part) or {}
    return [(f"{path}.{name}", item) for name, item in fields.items() if not name.startswith("_")]
