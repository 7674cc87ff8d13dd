"""Detect changes to values that the journal cannot record, such as the `deps` of a run."""

import contextlib
import warnings
from collections import deque
from collections.abc import Iterator
from enum import Enum
from typing import Any

from quorate.context import current
from quorate.conversion.codec import list_parts
from quorate.conversion.plain import ConversionError
from quorate.conversion.untyped import encode_untyped
from quorate.node.workers.workflows.development import warn_of_changed_arguments


def take_snapshot(value: Any, ancestors: tuple[int, ...] = ()) -> str:
    """Describe the data in a value, in the same way in every process. Of a client, only the class is described."""
    if id(value) in ancestors:
        return "..."
    path = (*ancestors, id(value))
    if isinstance(value, Enum):
        return take_snapshot(value.value, path)
    if isinstance(value, set | frozenset):
        members = sorted(take_snapshot(member, path) for member in value)
        return f"{{{','.join(members)}}}"
    parts = list_parts(list(value) if isinstance(value, deque) else value)
    if parts is not None:
        items = [f"{take_snapshot(key, path)}:{take_snapshot(part, path)}" for key, part in parts.items()]
        return f"[{','.join(items)}]"
    try:
        return repr(encode_untyped(value))
    except ConversionError:
        return type(value).__name__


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
        if list_parts(deps) is None and hasattr(deps, "__dict__"):
            deps = {name: value for name, value in vars(deps).items() if not name.startswith("_")}
        return take_snapshot(deps)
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
