"""Compare values that the journal cannot record, such as the `deps` of a run."""

import contextlib
import dataclasses
import functools
import os
import warnings
from collections import deque
from collections.abc import Iterator, Mapping
from enum import Enum
from hashlib import blake2b
from types import MethodType
from typing import Any
from uuid import UUID

from quorate.context import current
from quorate.conversion.codec import list_parts
from quorate.conversion.plain import ConversionError
from quorate.conversion.untyped import encode_untyped
from quorate.node.workers.workflows.development import warn_of_changed_arguments

OBJECT_DEPTH = 3
"""How many plain objects are followed in a chain such as `order.customer.account`."""
_RESOURCE_METHODS = ("close", "aclose", "__exit__", "__aexit__")


def digest(value: object) -> str:
    return blake2b(take_snapshot(value).encode(), digest_size=8).hexdigest()


def take_snapshot(value: Any, ancestors: tuple[int, ...] = ()) -> str:
    """Describe the data in a value, in the same way in every process. See `_identify` for other objects."""
    if value is None or type(value) in (str, int, bool, bytes):
        return repr(value)
    if id(value) in ancestors:
        return "..."
    path = (*ancestors, id(value))
    if isinstance(value, Enum):
        return take_snapshot(value.value, path)
    if isinstance(value, set | frozenset):
        members = sorted(take_snapshot(member, path) for member in value)
        return f"{{{','.join(members)}}}"
    parts = list_data(list(value) if isinstance(value, deque) else value)
    if parts is not None:
        items = [f"{take_snapshot(key, path)}:{take_snapshot(part, path)}" for key, part in parts.items()]
        return f"[{','.join(sorted(items))}]"
    try:
        return repr(encode_untyped(value))
    except ConversionError:
        return _identify(value, path, OBJECT_DEPTH)


def _identify(value: Any, path: tuple[int, ...], depth: int) -> str:
    """Describe which object a plain one is, by its class and by the texts and IDs in its public attributes.

    Its other attributes, such as counters and caches, may change without making it another customer or tenant. A client
    that can be closed has only its class, because its credentials and sessions differ between processes.
    """
    name = type(value).__name__
    if isinstance(value, os.PathLike):
        return repr(os.fspath(value))
    if isinstance(value, str | int):
        return f"{value}"
    if isinstance(value, functools.partial):
        return take_snapshot([value.args, value.keywords], path)
    if isinstance(value, MethodType):
        return take_snapshot(value.__self__, path)
    if not depth or isinstance(value, type) or any(hasattr(type(value), method) for method in _RESOURCE_METHODS):
        return name
    parts = []
    for key, part in sorted(_list_attributes(value).items()):
        if isinstance(part, str | UUID | Enum) or (type(part) is int and (key in ("id", "pk") or key.endswith("_id"))):
            parts.append(f"{key}:{take_snapshot(part, path)}")
        elif hasattr(part, "__dict__") and id(part) not in path:
            inner = _identify(part, (*path, id(part)), depth - 1)
            if inner != type(part).__name__:  # A client may have been created lazily.
                parts.append(f"{key}:{inner}")
    return f"{name}({','.join(parts)})" if parts else name


def _list_attributes(value: object) -> dict[str, Any]:
    """Return the stored attributes that are public, or that a property of the same name exposes."""
    cls, attributes = type(value), {}
    for name in (*getattr(value, "__dict__", ()), *getattr(cls, "__slots__", ())):
        declared = getattr(cls, name.lstrip("_"), None)
        is_public = not name.startswith("_") or isinstance(declared, property)
        if is_public and not isinstance(declared, functools.cached_property):
            attributes[name] = getattr(value, name, None)
    return attributes


def list_data(value: Any) -> Mapping[Any, Any] | None:
    """Like `list_parts`, but omit the fields that have their default, so that a deploy can add such a field."""
    parts = list_parts(value)
    if parts is None:
        return None
    defaults = _list_defaults(type(value))
    return {name: part for name, part in parts.items() if name not in defaults or not _is_same(part, defaults[name])}


def _list_defaults(cls: Any) -> dict[str, Any]:
    if dataclasses.is_dataclass(cls):
        return {field.name: field.default for field in dataclasses.fields(cls)}
    return {name: field.default for name, field in getattr(cls, "__pydantic_fields__", {}).items()}


def _is_same(part: object, default: object) -> bool:
    return type(part) is type(default) and part == default


def snapshot_deps(deps: object) -> str:
    """Describe the data in `deps`. If it is a plain object, that is the data in its public attributes."""
    cls = type(deps)
    snapshot = take_snapshot(deps)
    if list_parts(deps) is not None or snapshot.partition("(")[0] != cls.__name__:
        return snapshot
    names = [*getattr(deps, "__dict__", ()), *getattr(cls, "__slots__", ())]
    public = [name for name in names if not name.startswith("_")]
    stored = [name for name in public if not isinstance(getattr(cls, name, None), functools.cached_property)]
    return take_snapshot({name: getattr(deps, name, None) for name in stored}) if stored else snapshot


@contextlib.contextmanager
def warn_of_changed_deps(deps: object) -> Iterator[None]:
    """In the fixture and `quorate dev`, warn if `deps` changes during a step. The step's outcome is not affected."""
    context = current()
    is_checked = warn_of_changed_arguments in context.hooks.attempt_middleware
    before = _describe_deps(deps) if is_checked else None
    try:
        yield
    finally:
        if before is not None and _describe_deps(deps) not in (None, before):
            _warn(context.handler)


def _describe_deps(deps: object) -> str | None:
    try:
        return snapshot_deps(deps)
    except Exception:  # noqa: BLE001 - reading runs user code, and another thread may be changing the value
        return None


def _warn(step: str) -> None:
    message = (
        f"`deps` changed during step {step}, but a replay does not run a tool again, so the workflow loses the change; "
        "return the value from the tool, or change `deps` in an async tool with `durable=False`"
    )
    try:
        warnings.warn(message, RuntimeWarning, stacklevel=1)
    except RuntimeWarning as warning:  # A filter has made it an error, but the step would succeed in production.
        warnings.showwarning(warning, RuntimeWarning, __file__, 0)
