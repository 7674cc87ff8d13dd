"""Compare values that the journal cannot record, such as the `deps` of a run."""

import contextlib
import dataclasses
import functools
import warnings
from collections import deque
from collections.abc import Iterator, Mapping
from enum import Enum
from hashlib import blake2b
from typing import Any

from quorate.context import current
from quorate.conversion.codec import list_parts
from quorate.conversion.plain import ConversionError
from quorate.conversion.untyped import encode_untyped
from quorate.node.workers.workflows.development import warn_of_changed_arguments


def digest(value: object) -> str:
    return blake2b(take_snapshot(value).encode(), digest_size=8).hexdigest()


def take_snapshot(value: Any, ancestors: tuple[int, ...] = ()) -> str:
    """Describe the data in a value, in the same way in every process. Of a client, only the class is described."""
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
        return type(value).__name__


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
    if isinstance(deps, Enum) or list_parts(deps) is not None or (snapshot := take_snapshot(deps)) != cls.__name__:
        return take_snapshot(deps)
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
