"""A brute-force linearizability checker.

It tries every order of the operations, with and without each operation whose outcome is unknown.
"""

from collections.abc import Sequence
from itertools import chain, combinations, permutations

from quorate.netsim.linearizability.model import IMPOSSIBLE, HistoryOperation, ModelState, SequentialModel


def has_order(operations: Sequence[HistoryOperation], model: SequentialModel, starts: Sequence[ModelState]) -> bool:
    """Return whether the history is linearizable from any of the start states."""
    certain = [operation for operation in operations if not operation.is_open]
    maybe = [operation for operation in operations if operation.is_open]
    choices = chain.from_iterable(combinations(maybe, count) for count in range(len(maybe) + 1))
    return any(
        respects_real_time(order) and any(is_valid_order(order, model, start) for start in starts)
        for happened in choices
        for order in permutations((*certain, *happened))
    )


def respects_real_time(order: Sequence[HistoryOperation]) -> bool:
    return not any(later.ret < earlier.call for earlier, later in combinations(order, 2))


def is_valid_order(order: Sequence[HistoryOperation], model: SequentialModel, start: ModelState) -> bool:
    state = start
    for operation in order:
        state = model.step(state, operation)
        if state is IMPOSSIBLE:
            return False
    return True
