"""The sequential specification that a concurrent history is checked against.

Invariant: a model is pure, and `initial` and `step` alone determine the verdict. The optional hooks only speed up the
search or shorten the counterexample.
"""

from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from enum import Enum
from typing import Any

import msgspec

from quorate.netsim.linearizability.operation import HistoryOperation, Value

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


def _never(_operation: HistoryOperation) -> bool:
    return False


def _no_equivalence(_operation: HistoryOperation) -> None:
    return None


def _keep_all(operations: Sequence[HistoryOperation]) -> list[HistoryOperation]:
    return list(operations)


def _undecided(_operations: Sequence[HistoryOperation], _start: ModelState) -> bool | None:
    return None


def _no_faster_model(_operations: Sequence[HistoryOperation]) -> None:
    return None


def _remove_nothing(_chosen: Collection[int], _operations: Sequence[HistoryOperation]) -> set[int]:
    return set()


class SequentialModel(msgspec.Struct, frozen=True, kw_only=True):
    """A state machine that specifies how an object behaves without concurrency."""

    name: str
    initial: ModelState
    step: Callable[[Any, HistoryOperation], ModelState]
    """Maps (state, operation) to the next state, or to IMPOSSIBLE. An UNKNOWN result matches any result."""
    signatures: Mapping[str, OperationSignature] = {}
    """Signatures by operation name. If empty, every name and value is accepted."""
    is_read_only: Callable[[HistoryOperation], bool] = _never
    """Returns whether an operation only reads the state.

    For a valid read-only operation, `step` must return the very state object that it was given, not a copy. The
    exception is `wildcard_state`, which a read may replace with the state that it observed.
    """
    equivalence_key: Callable[[HistoryOperation], Hashable] = _no_equivalence
    """Returns a key that is equal for interchangeable operations, or None if the operation has no equivalent.

    When several interchangeable operations could come next, the search tries only the one that returned first.
    """
    prune: Callable[[Sequence[HistoryOperation]], list[HistoryOperation]] = _keep_all
    """Drops the operations that have an unknown outcome and cannot affect the verdict."""
    decide: Callable[[Sequence[HistoryOperation], ModelState], bool | None] = _undecided
    """A shortcut that returns whether a history is linearizable, or None if a full search is needed."""
    faster_model: Callable[[Sequence[HistoryOperation]], "SequentialModel | None"] = _no_faster_model
    """Returns an equivalent model that is faster to search for these operations, or None."""
    wildcard_state: ModelState | None = None
    """A state that matches every state. It lets a counterexample start in the middle of a history."""
    removal_set: Callable[[Collection[int], Sequence[HistoryOperation]], set[int]] = _remove_nothing
    """Chooses which operations to remove together when a counterexample is being shrunk.

    It receives the proposed operations, identified by the positions of their calls, and returns a set that is safe to
    remove. A set is safe if removing it can never make a linearizable history non-linearizable.
    """
    describe: Callable[[Any], str] = str
    """Describes a state as the end of the sentence "The object ..."."""
