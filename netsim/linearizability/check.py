"""Check a history for linearizability, one key at a time.

A history is linearizable if and only if the subhistory of each key is (Herlihy and Wing 1990, theorem 1; Horn and
Kroening 2015). Short subhistories are checked first. One failing key makes the verdict `not linearizable`. Otherwise, a
key that exhausts the budget makes it `unknown`.
"""

from collections.abc import Iterable
from typing import Literal

import msgspec

from quorate.netsim.linearizability.budget import BudgetExhaustedError, SearchBudget
from quorate.netsim.linearizability.counterexample import Counterexample, check_key, minimize
from quorate.netsim.linearizability.model import SequentialModel
from quorate.netsim.linearizability.operation import HistoryOperation, Value

Result = Literal["linearizable", "not linearizable", "unknown"]


class LinearizabilityVerdict(msgspec.Struct, frozen=True):
    """The result of a linearizability check.

    Attributes:
        result: `linearizable`, `not linearizable` or `unknown`.
        operations: Number of operations checked.
        keys: Number of distinct keys.
        key: The key that failed or exhausted the budget.
        counterexample: Operations on that key that cannot be linearized.
    """

    result: Result
    operations: int
    keys: int
    key: Value = None
    counterexample: Counterexample | None = None


def check(history: Iterable[HistoryOperation], model: SequentialModel, budget: SearchBudget) -> LinearizabilityVerdict:
    """Check whether a history is linearizable.

    Args:
        history: The operations, usually from `OperationHistory.operations()`.
        model: The sequential specification of the object behind each key.
        budget: Limits on the search.

    Returns:
        The verdict, with a minimized counterexample if the history is not linearizable.
    """
    by_key: dict[Value, list[HistoryOperation]] = {}
    for operation in history:
        by_key.setdefault(operation.key, []).append(operation)
    count = sum(map(len, by_key.values()))
    unknown: list[Value] = []
    for key, operations in sorted(by_key.items(), key=lambda item: len(item[1])):
        try:
            key_verdict = check_key(operations, model, model.initial, budget)
        except BudgetExhaustedError:
            unknown.append(key)
            continue
        if key_verdict.has_order:
            continue
        counterexample = minimize(operations, key_verdict.stuck, model, budget.renewed())
        return LinearizabilityVerdict("not linearizable", count, len(by_key), key, counterexample)
    if unknown:
        return LinearizabilityVerdict("unknown", count, len(by_key), unknown[0])
    return LinearizabilityVerdict("linearizable", count, len(by_key))
