"""Search for a linearization, using Wing and Gong's algorithm (1993) with Lowe's memoization (2017).

A linearization is an order of the operations that the model accepts and that respects real time. The search is
complete: if it ends within its budget without finding one, none exists.

The search builds the order by appending ("placing") one operation at a time, and backtracks when it is stuck. Every
completed operation must be placed. Among those not yet placed, the one that returned first is called the deadline. Only
an operation that was called before the deadline returned may be placed next. An operation with an unknown outcome (an
open one) need not be placed, and is tried last.

Three rules prune the search. No configuration is visited twice. Of several equal candidates, only the one that returned
first is tried. A read that matches the current state is placed immediately, because it cannot affect any other
operation.

Invariant: a search that exceeds its budget raises an error and never guesses.
"""

import math
import time
from bisect import insort
from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import NamedTuple

from quorate.netsim.linearizability.model import IMPOSSIBLE, HistoryOperation, ModelState, SequentialModel

MAX_STEPS = 2_000_000
"""Remembering the configurations of this many steps takes about 500 MB."""
PENDING_PER_STEP = 16
"""A configuration costs one step, and one more for each time that it has this many pending operations."""


class BudgetExhaustedError(Exception):
    """The search used up its steps or its time."""


class SearchBudget(NamedTuple):
    """The steps that a search may take, and the `time.monotonic` value at which it must end."""

    steps: int = MAX_STEPS
    deadline: float = math.inf


class SearchResult(NamedTuple):
    """The valid order that gets furthest, and the state after it.

    `stuck` is the first operation whose return no order gets past. It is None if `order` is a linearization.
    """

    order: list[HistoryOperation]
    state: ModelState
    stuck: HistoryOperation | None


class _Configuration(NamedTuple):
    """All that determines how an order can continue.

    Attributes:
        called: The number of completed operations that were called before the deadline returned.
        pending: The return positions of those among them that are not placed yet, in ascending order.
        opened: A bit set of the open operations that are placed.
    """

    called: int
    pending: tuple[int, ...]
    opened: int
    state: ModelState


_Order = tuple[HistoryOperation, "_Order"] | None
"""A linked list that begins with the last operation."""


class _SearchSpace:
    def __init__(self, operations: Sequence[HistoryOperation], model: SequentialModel) -> None:
        by_call = sorted(operations, key=attrgetter("call"))
        self._model = model
        self._completed = [operation for operation in by_call if not operation.is_open]
        self._open = [operation for operation in by_call if operation.is_open]
        self.by_return = {operation.ret: operation for operation in self._completed}

    def configuration(self, called: int, pending: list[int], opened: int, state: ModelState) -> _Configuration:
        """Return a configuration, after adding the operations that were called before its deadline returned."""
        while called < len(self._completed) and (not pending or self._completed[called].call < pending[0]):
            insort(pending, self._completed[called].ret)
            called += 1
        return _Configuration(called, tuple(pending), opened, state)

    def successors(self, current: _Configuration, order: _Order) -> Iterator[tuple[_Configuration, _Order]]:
        """Yield the result of placing each operation that may come next."""
        tried = set()
        for operation, opened in self._candidates(current):
            if (effect := (operation.f, operation.argument, operation.result)) not in tried:
                tried.add(effect)
                if (state := self._model.step(current.state, operation)) is not IMPOSSIBLE:
                    pending = [ret for ret in current.pending if ret != operation.ret]
                    yield self.configuration(current.called, pending, opened, state), (operation, order)

    def _candidates(self, current: _Configuration) -> Iterator[tuple[HistoryOperation, int]]:
        """Yield the operations to try, each with the value of `opened` after it."""
        pending = [self.by_return[ret] for ret in current.pending]
        for operation in pending:
            if operation.f == self._model.read_only and self._model.step(current.state, operation) == current.state:
                yield operation, current.opened
                return
        yield from ((operation, current.opened) for operation in pending)
        for bit, operation in enumerate(self._open):
            if operation.call > current.pending[0]:
                return
            if not current.opened >> bit & 1:
                yield operation, current.opened | 1 << bit


def search(
    operations: Sequence[HistoryOperation], model: SequentialModel, start: ModelState, budget: SearchBudget
) -> SearchResult:
    """Search for a linearization that begins in the state `start`. May raise `BudgetExhaustedError`."""
    space, steps = _SearchSpace(operations, model), 0
    best: tuple[_Configuration, _Order] = (space.configuration(0, [], 0, start), None)
    stack, seen = [space.successors(*best)], {best[0]}
    while stack and best[0].pending:
        successor = next((each for each in stack[-1] if each[0] not in seen), None)
        if successor is None:
            stack.pop()
            continue
        current, order = successor
        steps += 1 + len(current.pending) // PENDING_PER_STEP
        if steps > budget.steps or time.monotonic() >= budget.deadline:
            raise BudgetExhaustedError
        seen.add(current)
        stack.append(space.successors(current, order))
        if not current.pending or current.pending[0] > best[0].pending[0]:
            best = successor
    (_, pending, _, state), order = best
    placed = []
    while order is not None:
        operation, order = order
        placed.append(operation)
    return SearchResult(placed[::-1], state, space.by_return[pending[0]] if pending else None)
