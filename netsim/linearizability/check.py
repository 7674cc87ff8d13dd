"""Check a history for linearizability, one key at a time.

A history is linearizable if and only if the subhistory of each key is (Herlihy and Wing 1990, theorem 1; Horn and
Kroening 2015). Short subhistories are checked first. One failing key makes the verdict `not linearizable`. Otherwise, a
key that exhausts the budget makes it `unknown`.

A history that fails is shrunk to a minimal counterexample.

Invariant: no reduction can make a linearizable history non-linearizable. If the reduced history fails the check, the
full history therefore fails too. There are three reductions:
- Drop everything after the first response that cannot be linearized.
- Drop the beginning of the history and allow any starting state, if the model supports that.
- Remove the sets of operations that `SequentialModel.removal_set` allows, in ever smaller chunks (Zeller's ddmin).

Operations that are in flight where the history is cut become open, which means that their outcome counts as unknown.
The result is minimal: removing any further set of operations makes it linearizable.
"""

import math
import time
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import Literal

import msgspec

from quorate.netsim.linearizability.model import NEVER, HistoryOperation, ModelState, SequentialModel, Value
from quorate.netsim.linearizability.search import MAX_STEPS, BudgetExhaustedError, SearchBudget, SearchResult, search

TRIAL_STEPS = 200_000
FIRST_WINDOW = 16


class Counterexample(msgspec.Struct):
    """A subhistory that is not linearizable from the state `start`.

    Attributes:
        operations: The operations in call order. An operation that lies only partly within the selected time range
            is treated as having an unknown outcome.
        start: None for the initial state, or the model's `wildcard_state`.
        failure: The result of searching the operations.
        is_minimal: False if the time ran out before the subhistory was fully minimized.
    """

    model: SequentialModel
    operations: Sequence[HistoryOperation]
    start: ModelState
    failure: SearchResult
    is_minimal: bool = False

    def minimize(self, deadline: float) -> None:
        """Remove operations until no more can be removed, or until `time.monotonic` reaches the deadline."""
        budget, before = SearchBudget(TRIAL_STEPS, deadline), math.inf
        while len(self.operations) < before and time.monotonic() < deadline:
            before = len(self.operations)
            self._trim_prefix(budget)
            self._trim_middle(budget)
            assert self.failure.stuck is not None
            self._reduce(until(self.operations, self.failure.stuck.ret), self.start, budget)
        self.is_minimal = time.monotonic() < deadline

    def _trim_prefix(self, budget: SearchBudget) -> None:
        """Keep the shortest suffix that fails from any state. Its length is doubled until it fails, then bisected."""
        operations, wildcard = self.operations, self.model.wildcard_state
        if wildcard is None:
            return

        def fails(length: int) -> bool:
            return self._reduce(since(operations, operations[-min(length, len(operations))].call), wildcard, budget)

        length = FIRST_WINDOW
        while not fails(length):
            if length >= len(operations):
                return
            length *= 2
        bisect_left(range(1, length), True, key=fails)

    def _trim_middle(self, budget: SearchBudget) -> None:
        """Try to remove ever smaller chunks. Start at the end, because fewer operations depend on late ones."""
        size = len(self.operations) // 2
        while size:
            end = len(self.operations)
            while end > 0 and time.monotonic() < budget.deadline:
                chosen = {op.call for op in self.operations[max(0, end - size) : end]}
                if removed := self.model.removal_set(chosen, self.operations):
                    self._reduce([op for op in self.operations if op.call not in removed], self.start, budget)
                end = min(end - size, len(self.operations))
            size //= 2

    def _reduce(self, operations: Sequence[HistoryOperation], start: ModelState, budget: SearchBudget) -> bool:
        """Adopt the operations and return True if the budget is enough to prove that they are not linearizable."""
        operations = sorted(self.model.prune(operations), key=attrgetter("call"))
        try:
            result = search(operations, self.model, start, budget)
        except BudgetExhaustedError:
            return False
        if result.stuck is not None:
            self.operations, self.start, self.failure = operations, start, result
        return result.stuck is not None


def until(operations: Sequence[HistoryOperation], end: int) -> list[HistoryOperation]:
    """Return the operations called before `end`. Those that return after it are given an unknown outcome."""
    return [msgspec.structs.replace(op, ret=NEVER) if op.ret > end else op for op in operations if op.call < end]


def since(operations: Sequence[HistoryOperation], begin: int) -> list[HistoryOperation]:
    """Return the operations that return at or after `begin`. Those called before it are given an unknown outcome."""
    return [msgspec.structs.replace(op, ret=NEVER) if op.call < begin else op for op in operations if op.ret >= begin]


class LinearizabilityVerdict(msgspec.Struct, frozen=True):
    """The result of a linearizability check.

    Attributes:
        operations: Number of operations checked.
        keys: Number of distinct keys.
        key: The key that failed or exhausted the budget.
        counterexample: Operations on that key that cannot be linearized.
    """

    result: Literal["linearizable", "not linearizable", "unknown"]
    operations: int
    keys: int
    key: Value = None
    counterexample: Counterexample | None = None

    def __str__(self) -> str:
        operations = self.counterexample.operations if self.counterexample else ()
        return f"the history of key {self.key!r} is {self.result}: {'; '.join(map(str, operations))}"


def check(
    history: Iterable[HistoryOperation], model: SequentialModel, seconds: float = math.inf, steps: int = MAX_STEPS
) -> LinearizabilityVerdict:
    """Check whether a history is linearizable.

    Args:
        history: The operations, usually from `pair_events`.
        model: The sequential specification of the object behind each key.
        seconds: The time limit for the check, and again for minimizing a counterexample. Without one, the verdict does
            not depend on the speed of the machine.
        steps: The limit on the search steps for each key.
    """
    by_key: dict[Value, list[HistoryOperation]] = {}
    for operation in history:
        by_key.setdefault(operation.key, []).append(operation)
    count, budget = sum(map(len, by_key.values())), SearchBudget(steps, time.monotonic() + seconds)
    unknown: list[Value] = []
    for key, operations in sorted(by_key.items(), key=lambda item: len(item[1])):
        try:
            result = search(model.prune(operations), model, None, budget)
        except BudgetExhaustedError:
            unknown.append(key)
            continue
        if result.stuck is not None:
            counterexample = Counterexample(model, until(operations, result.stuck.ret), None, result)
            counterexample.minimize(time.monotonic() + seconds)
            return LinearizabilityVerdict("not linearizable", count, len(by_key), key, counterexample)
    if unknown:
        return LinearizabilityVerdict("unknown", count, len(by_key), unknown[0])
    return LinearizabilityVerdict("linearizable", count, len(by_key))
