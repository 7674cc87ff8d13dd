"""Handles as arguments, and the `$result` references that they become in a request.

Invariant: a dictionary is sent as a reference only if a handle produced it, or if the caller wrote the HTTP form and
listed the task in `after`. In all other data, a `$result` key is escaped, and the worker restores it.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, Generic, NoReturn, Self, TypeVar, cast

import msgspec

R = TypeVar("R")


class Reference(dict[str, Any]):
    """The JSON form of a handle."""

    __slots__ = ()


class Placeholder:
    """An argument that stands for the result of the task `id`."""

    __slots__ = ("id",)
    id: str

    def __deepcopy__(self, memo: object) -> Self:
        """Let `dataclasses.asdict` and `copy.deepcopy` keep the placeholder, which may hold a client."""
        return self


class HasOutput(Placeholder, Generic[R]):
    """The base class of handles."""

    __slots__ = ()

    @property
    def output(self) -> R:
        """A placeholder that type checkers see as the task's result, for use as an argument of another task.

        That task waits for this one and receives its result. Any other use of the placeholder raises an error.
        """
        return cast(R, Output(self.id))


class Output(Placeholder):
    """The value of `handle.output`. It rejects every operation, because a type checker would accept them."""

    __slots__ = ()

    def __init__(self, task: str) -> None:
        self.id = task

    def __repr__(self) -> str:
        return f"<output of task {self.id}>"

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(f"cannot read {name!r}: {_MISUSE}")


_MISUSE = (
    "`handle.output` is a placeholder that can only be passed to another task; use `handle.result()` to wait for the "
    "value, or compute with it in the task that receives it"
)


def _reject(*_: object) -> NoReturn:
    raise TypeError(_MISUSE)


_BINARY = "add sub mul matmul truediv floordiv mod divmod pow lshift rshift and xor or"
_OTHER = "bool str bytes format int float index round abs neg pos invert hash eq ne lt le gt ge len iter getitem fspath"
for _name in (*_OTHER.split(), "contains", *_BINARY.split(), *(f"r{name}" for name in _BINARY.split())):
    setattr(Output, f"__{_name}__", _reject)


def is_reference(value: object) -> bool:
    """Return whether a value is a dictionary in the form of a reference to the result of another task."""
    return type(value) is dict and type(value.get("$result")) is str and value.keys() <= {"$result", "path", "or"}


def may_have_references(data: object) -> bool:
    """Search JSON data quickly for the text that all references and escaped keys contain."""
    try:
        encoded = msgspec.json.encode(data)
    except (TypeError, ValueError, OverflowError, RecursionError):
        return False  # Sending the data reports the error.
    return ord("$") in encoded and b"$result" in encoded  # A search for one byte is much faster on large values.


def find_handles(data: object) -> Iterator[str]:
    """Yield the task ID of each handle in JSON data."""
    if type(data) is Reference:
        yield data["$result"]
    elif isinstance(data, dict | list):
        for part in data.values() if isinstance(data, dict) else data:
            yield from find_handles(part)


def add_dependencies(request: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of a task request whose `after` includes the handles in its arguments."""
    if not may_have_references(request.get("args")) or not (handles := list(find_handles(request["args"]))):
        return dict(request)
    return {**request, "after": list(dict.fromkeys([*list_dependencies(request), *handles]))}


def list_dependencies(request: Mapping[str, Any]) -> list[Any]:
    """Return a task request's `after` with IDs in place of handles. Raise `TypeError` if it is not a collection."""
    after = request.get("after") or ()
    if isinstance(after, str) or not isinstance(after, Iterable):
        raise TypeError(f"after: got a {type(after).__name__}, expected a list of handles or task IDs")
    return [getattr(name, "id", name) for name in after]


def escape_data(data: Any, listed: Collection[str] = ()) -> Any:
    """Add a `$` to each key that could be mistaken for a reference, except in references to the tasks in `listed`."""
    if isinstance(data, list):
        return [escape_data(item, listed) for item in data]
    if not isinstance(data, dict) or type(data) is Reference:
        return data
    if is_reference(data) and (data["$result"] in listed if "$result" in data else listed):
        return data
    return {f"${key}" if _is_reserved(key) else key: escape_data(item, listed) for key, item in data.items()}


def unescape_key(key: str) -> str:
    return key[1:] if key.startswith("$") and _is_reserved(key[1:]) else key


def _is_reserved(key: str) -> bool:
    return key.startswith("$") and key.lstrip("$") == "result"
