"""Copy the mutable data in a value that several calls would otherwise share, such as the default of a parameter.

*Data* consists of the standard containers and their subclasses, records that have fields, and the classes of
`register_type`. Any other object, such as a client, a lock or a sentinel, keeps its identity.
"""

import copy
from collections import OrderedDict, deque
from collections.abc import Collection, Iterable
from types import SimpleNamespace
from typing import Any, Final, TypeVar

from quorate.conversion.codec import REGISTERED, list_parts
from quorate.conversion.plain import SCALARS

T = TypeVar("T")

_ATOMS: Final = SCALARS | {float, bytes}
_CONTAINER_MODULES: Final = frozenset({"builtins", "collections", "array"})


def is_mutable(value: object) -> bool:
    """Return whether a value is data that can change. As for dataclasses, a hash of its contents shows it cannot."""
    cls = type(value)
    if cls in SCALARS or _list_children(value) is None:
        return False
    try:
        hash(value)
    except TypeError:
        return True
    return cls.__hash__ is object.__hash__


def copy_data(value: T, opaque_packages: Collection[str] = ()) -> T:
    """Return a value that shares no mutable data with the given one. Objects of the `opaque_packages` are not data."""
    replacements: dict[int, Any] = {}
    seen: set[int] = set()
    pending: list[Any] = [value]
    while pending:
        part = pending.pop()
        if type(part) in SCALARS or id(part) in seen:
            continue
        seen.add(id(part))
        if _is_flat(part):
            replacements[id(part)] = part.copy()  # For a large table, this is many times faster than `deepcopy`.
        elif type(part).__module__.partition(".")[0] not in opaque_packages and is_mutable(part):
            pending += _list_children(part) or ()
        else:
            replacements[id(part)] = part
    try:
        return copy.deepcopy(value, replacements)
    except Exception:  # noqa: BLE001 - an object that refuses to be copied stands for a resource
        return value


def _is_flat(value: Any) -> bool:
    if type(value) not in (list, set, dict) or not _ATOMS.issuperset(map(type, value)):
        return False
    return type(value) is not dict or _ATOMS.issuperset(map(type, value.values()))


def _extends_container(cls: Any) -> bool:
    """Return whether a class inherits the storage of a standard container. One that guards it may be read-only."""
    if issubclass(cls, set):
        return True
    bases = (list, dict, deque, OrderedDict)
    return any(issubclass(cls, base) and cls.__setitem__ is base.__setitem__ for base in bases)


def _list_children(value: Any) -> Iterable[object] | None:
    """Return the values that a piece of data contains, or None if it is not data."""
    cls: Any = type(value)
    if cls is SimpleNamespace:
        return list(vars(value).values())
    if cls.__module__ in _CONTAINER_MODULES or isinstance(value, tuple):
        if isinstance(value, dict):
            return [*value, *value.values()]
        if isinstance(value, list | tuple | set | frozenset | deque):
            return value
        return () if cls.__hash__ is None else None
    if cls in REGISTERED:
        return getattr(value, "__dict__", {}).values()
    if _extends_container(cls):
        items = [*value, *value.values()] if isinstance(value, dict) else value
        return [*items, *getattr(value, "__dict__", {}).values()]
    if isinstance(value, Collection) and not hasattr(cls, "__pydantic_fields__"):
        return None  # Another mapping, such as `os.environ`, may be a view of something else.
    parts = list_parts(value)
    return parts.values() if parts else None
