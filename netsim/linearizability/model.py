"""What a sequential object does: the yardstick a concurrent history is held against.

Law: a model is pure. `step` gives the state after an operation that happened alone, or IMPOSSIBLE when the object could
not have answered so in that state. All the rest only makes the checker faster or its words shorter: a model of
`name`, `initial` and `step` alone gets the same verdicts.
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
"""None if a value has the form, else what was expected instead."""


class OperationSignature(msgspec.Struct, frozen=True):
    """What an operation of one name may be given and told."""

    argument: ValueValidator
    result: ValueValidator
    echoes_argument: bool = False
    """What it is told is what it was given, or null."""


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


def _remove_nothing(_chosen: Collection[int], _among: Sequence[HistoryOperation]) -> set[int]:
    return set()


class SequentialModel(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    initial: ModelState
    step: Callable[[Any, HistoryOperation], ModelState]
    """(state, operation) -> state after it, or IMPOSSIBLE. An operation whose `told` is UNKNOWN may have been told
    anything."""
    signatures: Mapping[str, OperationSignature] = {}
    """By name of operation; empty: any name, any value."""
    is_read_only: Callable[[HistoryOperation], bool] = _never
    """Whether it changes no state ever. In every state but `anywhere`, `step` gives such an operation the very object
    it was handed."""
    equivalence_key: Callable[[HistoryOperation], Hashable] = _no_equivalence
    """The same for two operations that the model cannot tell from each other; the one due first is then tried first,
    and only that one. None: like no other."""
    prune: Callable[[Sequence[HistoryOperation]], list[HistoryOperation]] = _keep_all
    """Without the open ones that cannot help: with them and without them the verdict is the same."""
    decide: Callable[[Sequence[HistoryOperation], ModelState], bool | None] = _undecided
    """A faster way to the verdict on what is `needed`, where there is one; None: search for it."""
    faster_model: Callable[[Sequence[HistoryOperation]], "SequentialModel | None"] = _no_faster_model
    """Another model that gives the same verdicts on such operations from `initial` and is searched faster."""
    wildcard_state: ModelState | None = None
    """A state that stands for every state, from which a window in the midst of a history may be judged; None: there is
    none, and histories are judged from their beginning only."""
    removal_set: Callable[[Collection[int], Sequence[HistoryOperation]], set[int]] = _remove_nothing
    """Which operations, by `call`, leave a history when those chosen are to leave it: with all that rests on them, and
    without those that have to stay. What is left of a linearizable history is linearizable."""
    describe: Callable[[Any], str] = str
    """A state in words, after "the object ..."."""
