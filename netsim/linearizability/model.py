"""The operations of a history, and the sequential specification that they are checked against.

`call` and `ret` are the positions of the operation's invocation and response in the history. Operation `a` is known to
precede operation `b` only if `a.ret < b.call`. Values are compared as JSON, so `1`, `true` and `"1"` all differ.

Invariant: a model is pure, and `initial` and `step` alone determine the verdict. The optional hooks only speed up the
search or shorten the counterexample.
"""

from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from enum import Enum
from typing import Any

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
    if json is None or isinstance(json, str) or (isinstance(json, int) and not isinstance(json, bool)):
        return json
    if isinstance(json, list | tuple):
        return tuple(map(normalize_value, json))
    if isinstance(json, float) and json.is_integer():
        return int(json)
    return msgspec.json.encode(_normalize_numbers(json), order="sorted")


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


class StepFailure(Enum):
    IMPOSSIBLE = "impossible"


IMPOSSIBLE = StepFailure.IMPOSSIBLE

ValueValidator = Callable[[Value], str | None]
"""Returns None for a valid value, and an error message otherwise."""


class OperationSignature(msgspec.Struct, frozen=True):
    """Validators for the argument and the result of one operation."""

    argument: ValueValidator
    result: ValueValidator
    echoes_argument: bool = False
    """Whether the operation's result, unless it is null, must repeat the operation's argument."""


class SequentialModel(msgspec.Struct, frozen=True, kw_only=True):
    """A state machine that specifies how an object behaves without concurrency."""

    name: str
    initial: ModelState
    step: Callable[[Any, HistoryOperation], ModelState]
    """Maps (state, operation) to the next state, or to IMPOSSIBLE. An UNKNOWN result matches any result."""
    signatures: Mapping[str, OperationSignature]
    """Signatures by operation name."""
    is_read_only: Callable[[HistoryOperation], bool] = lambda _operation: False
    """Returns whether an operation only reads the state.

    For a valid read-only operation, `step` must return the very state object that it was given, not a copy. The
    exception is `wildcard_state`, which a read may replace with the state that it observed.
    """
    equivalence_key: Callable[[HistoryOperation], Hashable] = lambda _operation: None
    """Returns a key that is equal for interchangeable operations, or None if the operation has no equivalent.

    When several interchangeable operations could come next, the search tries only the one that returned first.
    """
    prune: Callable[[Sequence[HistoryOperation]], list[HistoryOperation]]
    """Drops the operations that have an unknown outcome and cannot affect the verdict."""
    decide: Callable[[Sequence[HistoryOperation], ModelState], bool | None] = lambda _operations, _start: None
    """A shortcut that returns whether a history is linearizable, or None if a full search is needed."""
    wildcard_state: ModelState | None = None
    """A state that matches every state. It lets a counterexample start in the middle of a history."""
    removal_set: Callable[[Collection[int], Sequence[HistoryOperation]], set[int]]
    """Chooses which operations to remove together when a counterexample is being shrunk.

    It receives the proposed operations, identified by the positions of their calls, and returns a set that is safe to
    remove. A set is safe if removing it can never make a linearizable history non-linearizable.
    """
    describe: Callable[[Any], str]
    """Describes a state as the end of the sentence "The object ..."."""


MAX_VALUE_CHARS = 80


def _shorten(value: Value) -> str:
    text = format_value(value)
    return text if len(text) <= MAX_VALUE_CHARS else text[:MAX_VALUE_CHARS] + "..."


def any_value(_value: Value) -> None:
    """Accept every value."""


def null_value(value: Value) -> str | None:
    return None if value is None else f"got {_shorten(value)}, expected null"


def old_and_new(value: Value) -> str | None:
    is_valid = isinstance(value, tuple) and len(value) == 2
    return None if is_valid else f"got {_shorten(value)}, expected [old value, new value]"
