"""Whether a history could have come from one sequential object for each key.

Law: a history is linearizable if the part of it that speaks of each key is (Herlihy and Wing 1990, theorem 1; Horn and
Kroening 2015), so keys are judged one by one, the short ones first. One key without an order decides; a key for which
the budget ran out makes the verdict `unknown`, which is no success.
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
    """`keys`: how many there are. `key`: the one that decided. `part`: what of it cannot be ordered."""

    result: Result
    operations: int
    keys: int
    key: Value = None
    counterexample: Counterexample | None = None


def check(history: Iterable[HistoryOperation], model: SequentialModel, budget: SearchBudget) -> LinearizabilityVerdict:
    """`history`: e.g. `History.operations()`."""
    parts: dict[Value, list[HistoryOperation]] = {}
    for operation in history:
        parts.setdefault(operation.key, []).append(operation)
    count = sum(map(len, parts.values()))
    unknown: list[Value] = []
    for key, operations in sorted(parts.items(), key=lambda item: len(item[1])):
        try:
            judged = check_key(operations, model, model.initial, budget)
        except BudgetExhaustedError:
            unknown.append(key)
            continue
        if judged.has_order:
            continue
        part = minimize(operations, judged.stuck, model, budget.renewed())
        return LinearizabilityVerdict("not linearizable", count, len(parts), key, part)
    if unknown:
        return LinearizabilityVerdict("unknown", count, len(parts), unknown[0])
    return LinearizabilityVerdict("linearizable", count, len(parts))
