"""The operations of a history, and the sequential specification that they are checked against.

`call` and `ret` are the positions of the operation's invocation and response in the history. Operation `a` is known to
precede operation `b` only if `a.ret < b.call`. Values are compared as JSON, so `1`, `true` and `"1"` all differ.

Invariant: a model is pure, and `step` alone determines the verdict. Its other members only speed up the search or
shorten the counterexample.
"""

from abc import ABC, abstractmethod
from collections.abc import Collection, Hashable, Sequence
from enum import Enum
from typing import Any, cast

import msgspec

NEVER = 1 << 60
"""The return position of an operation that never returned."""

Json = None | bool | int | float | str | list["Json"] | tuple["Json", ...] | dict[str, "Json"]
"""A decoded JSON value. Arrays may be lists or tuples."""


class UnknownValue(Enum):
    """The result of an operation whose outcome is unknown."""

    UNKNOWN = "?"


UNKNOWN = UnknownValue.UNKNOWN

Value = None | int | str | bytes | tuple["Value", ...] | UnknownValue
"""A hashable JSON value. Arrays are tuples; objects, booleans and fractions are encoded as bytes."""


class HistoryOperation(msgspec.Struct, frozen=True, gc=False):
    """A call and its result. The operation is open, with result UNKNOWN, if no result was received."""

    process: int | str
    f: str
    key: Value
    argument: Value
    result: Value
    call: int
    ret: int
    """The position of the operation's response in the history.

    It is `NEVER` if the outcome is unknown. Such an operation may take effect at any time after its call, or not at
    all.
    """

    @property
    def is_open(self) -> bool:
        return self.ret == NEVER

    def __str__(self) -> str:
        parts = [self.f] if self.argument is None else [self.f, format_value(self.argument)]
        if self.result not in (UNKNOWN, self.argument):
            parts += ["->", format_value(self.result)]
        return " ".join(parts)


def normalize_value(json: Json) -> Value:
    """Convert JSON to a hashable value that preserves JSON equality."""
    if isinstance(json, list | tuple):
        return tuple(map(normalize_value, json))
    json = _normalize_numbers(json)
    return msgspec.json.encode(json, order="sorted") if isinstance(json, bool | float | dict) else cast(Value, json)


def _normalize_numbers(json: Json) -> Json:
    """Recursively convert integral floats such as 1.0 to integers."""
    if isinstance(json, dict):
        return {name: _normalize_numbers(item) for name, item in json.items()}
    if isinstance(json, list | tuple):
        return [_normalize_numbers(item) for item in json]
    return int(json) if isinstance(json, float) and json.is_integer() else json


def format_value(value: Value) -> str:
    """Format a value as JSON, or as `?` if it is unknown."""
    if value is UNKNOWN:
        return "?"
    if isinstance(value, bytes):
        return value.decode()
    if isinstance(value, tuple):
        return "[" + ",".join(map(format_value, value)) + "]"
    return msgspec.json.encode(value).decode()


ModelState = Hashable


IMPOSSIBLE = object()
"""The result of a step that the model does not allow."""


class OperationSignature(msgspec.Struct, frozen=True):
    """The types of the argument and the result of one operation, as `msgspec.convert` takes them."""

    argument: Any = Any
    result: Any = Any
    echoes_argument: bool = False
    """Whether the operation's result, unless it is null, must repeat the operation's argument."""


class SequentialModel(ABC):
    """A state machine that specifies how an object behaves without concurrency. Its initial state is None."""

    read_only: str | None = None
    """The name of an operation that never changes the state, other than `wildcard_state`."""
    wildcard_state: ModelState | None = None
    """A state that matches every state. It lets a counterexample start in the middle of a history."""

    def __init__(self, **signatures: OperationSignature) -> None:
        self.signatures = signatures

    @abstractmethod
    def step(self, state: Any, operation: HistoryOperation) -> ModelState:
        """Return the state after the operation, or IMPOSSIBLE. An UNKNOWN result matches any result."""

    @abstractmethod
    def prune(self, operations: Sequence[HistoryOperation]) -> list[HistoryOperation]:
        """Drop the operations that have an unknown outcome and cannot affect the verdict."""

    @abstractmethod
    def removal_set(self, chosen: Collection[int], operations: Sequence[HistoryOperation]) -> set[int]:
        """Return the operations to remove with the chosen ones when a counterexample is shrunk.

        Operations are identified by the positions of their calls. Removing the returned set must never make a
        linearizable history non-linearizable.
        """

    @abstractmethod
    def describe(self, state: Any) -> str:
        """Describe a state as the end of the sentence "The object ..."."""
